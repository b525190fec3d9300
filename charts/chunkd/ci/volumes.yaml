# Models in CSI volumes, with containerd left unchanged.
csi: {enabled: true, kubeletDir: /var/lib/k0s/kubelet, progressSeconds: 30}
hub: {endpoint: "https://hub.example", tokenSecret: hub-token}
preheat: {images: ["hf://org/model@main?include=*.safetensors"]}
