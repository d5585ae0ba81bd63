# Where you have pushed the result of `make image-csi`.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

sidecars:
  # The sig-storage repository of the Kubernetes project, or your mirror of it.
  repository: ""
  registrar: csi-node-driver-registrar:v2.14.0
  provisioner: csi-provisioner:v5.3.0
  resizer: csi-resizer:v1.14.0
  # It runs only if the cluster has the VolumeSnapshot API.
  snapshotter: csi-snapshotter:v8.3.0

# Start of the volumes' names. Each Kubernetes cluster of a Palisade group needs its own, and must keep it.
prefix: k8s

hosts:
  # Install Palisade on the nodes that lack it, and join all into one group.
  setup: true
  # The directory for the volumes, written to /etc/palisade/pools.toml on those nodes unless that exists.
  # If empty, they use their thin LVM or ZFS pool.
  pool: /var/lib/palisade-volumes

# The nodes that store and use volumes. The default includes those of the control plane.
nodeSelector: {}
kubeletDir: /var/lib/kubelet

controller:
  replicas: 2
  tolerations: []

eviction:
  enabled: true
  # Counted from when the replicas notice that a node is lost.
  afterSeconds: 2

storageClass:
  # An empty name creates none.
  name: palisade
  default: false
  parameters: {}
