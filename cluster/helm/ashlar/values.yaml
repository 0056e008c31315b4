# Required: the image, with its tag. See docs/deploy/kubernetes.md.
image: ""
imagePullSecrets: []
# Required: a Secret with the keys cluster-secret, root-access-key and root-secret-key.
existingSecret: ""
# Optional: a kubernetes.io/tls Secret for the S3 port. Renewing it needs no restart.
tlsSecret: ""
# Optional: a Secret whose entry master-key encrypts the keys on the volumes. See docs/deploy/external-key.md.
masterKeySecret: ""
# Optional: the URL of a Vault transit key. masterKeySecret then has the entries token and ca.crt.
vaultKey: ""

# Buckets, users, keys, policies and targets to create and update: a set-up file in YAML, or its TOML as a string.
# A change restarts the pods one at a time. See docs/deploy/provision.md.
provision: {}
# The existing Secrets to which `provision` refers, as in `secret_key: {file: /provision-secrets/SECRET/ENTRY}`.
provisionSecrets: []

# Before lowering this, remove the last nodes with `ashlar node remove`.
replicas: 4
# Disks per node. Kubernetes cannot change these after installation.
disks:
  count: 1
  size: 100Gi
  storageClass: ""

# How long a pod that is to stop waits for `ashlar node can-stop` to pass. It then stops regardless.
stopWaitSeconds: 300
# Runs the pods without the server, for `ashlar recover`. See docs/deploy/kubernetes.md.
maintenance: false

# Each pod is a failure domain. Turn this off only for tests on fewer machines.
onePodPerMachine: true
serviceType: ClusterIP
resources:
  requests: {cpu: "1", memory: 2Gi}
nodeSelector: {}
tolerations: []
podAnnotations: {}
extraArgs: []
extraEnv: []
