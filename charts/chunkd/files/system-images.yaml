# The default of chunkd.snapshotter.unpacked: what a node needs for its network, and so before its agent can work.
- registry.k8s.io/*
# Network plugins
- docker.io/calico/*
- docker.io/flannel/*
- ghcr.io/flannel-io/*
- quay.io/calico/*
- quay.io/cilium/*
# AKS
- mcr.microsoft.com/containernetworking/*
- mcr.microsoft.com/oss/calico/*
- mcr.microsoft.com/oss/cilium/*
- mcr.microsoft.com/oss/kubernetes/*
- mcr.microsoft.com/oss/v2/kubernetes/*
# GKE. agent-start adds the regional host of these, which it takes from the node's sandbox image.
- gcr.io/gke-release/*
- gke.gcr.io/*
# kind and minikube
- docker.io/kindest/kindnetd
- gcr.io/k8s-minikube/*
# k3s and RKE2
- docker.io/rancher/hardened-*
- docker.io/rancher/klipper-lb
- docker.io/rancher/mirrored-calico-*
- docker.io/rancher/mirrored-cilium-*
- docker.io/rancher/mirrored-coredns-coredns
- docker.io/rancher/mirrored-pause
- docker.io/rancher/rke2-*
# EKS. The first account serves most regions, and each of the others serves one.
- public.ecr.aws/eks/*
- 602401143452.dkr.ecr.*
- 013241004608.dkr.ecr.*
- 066635153087.dkr.ecr.*
- 121268973566.dkr.ecr.*
- 151610086707.dkr.ecr.*
- 151742754352.dkr.ecr.*
- 296578399912.dkr.ecr.*
- 333609536671.dkr.ecr.*
- 455263428931.dkr.ecr.*
- 491585149902.dkr.ecr.*
- 533267051163.dkr.ecr.*
- 558608220178.dkr.ecr.*
- 590381155156.dkr.ecr.*
- 730335286997.dkr.ecr.*
- 759879836304.dkr.ecr.*
- 761377655185.dkr.ecr.*
- 800184023465.dkr.ecr.*
- 877085696533.dkr.ecr.*
- 900612956339.dkr.ecr.*
- 900889452093.dkr.ecr.*
- 918309763551.dkr.ecr.*
- 961992271922.dkr.ecr.*
