# Unchanged pods download through their node, and serving stacks claim volumes.
csi: {enabled: true, persistentVolumes: true}
hub: {service: true}
networkPolicy: {enabled: true}
