apiVersion: arqonbus/v1
kind: Policy
metadata: {name: nvm-safety}
spec: {module: nvm-safety.tar.gz, input: payload}
---
apiVersion: arqonbus/v1
kind: PolicyBinding
metadata: {name: nvm.jobs}
spec: {policy: nvm-safety}
