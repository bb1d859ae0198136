# The checks that checkov skips, and why:  checkov --config-file deploy/checkov.yaml -d RENDERED -f Dockerfile
framework: [kubernetes, dockerfile]
compact: true
quiet: true
skip-download: true
skip-check:
  # No limit on processor time: a throttled parent renews its leases late. What limits the load is the number of
  # workers (SUPERVISOR_PROCESSES), and requests give each pod its share.
  - CKV_K8S_11
  # Tags, not digests: you build the image yourself, so only you can pin its digest (images: in an overlay).
  - CKV_K8S_43
  # A release's tag is never moved, so pulling it again at each start only adds a dependency on the registry.
  - CKV_K8S_15
