apiVersion: arqonbus/v1
kind: Topic
metadata: {name: helios.jobs}
spec:
  partitions: 3
  retention: 7d
  schemas: [{name: arqonbus.helios.job.v1, file: ../../operators/helios/job.schema.json}]
---
apiVersion: arqonbus/v1
kind: Topic
metadata: {name: genesis.jobs}
spec: {retention: 7d}
---
# Helios stores its states here, and its token may not create topics.
apiVersion: arqonbus/v1
kind: Topic
metadata: {name: helios.artifacts}
spec: {artifacts_of: helios.jobs, retention: 25h}
---
apiVersion: arqonbus/v1
kind: Topic
metadata: {name: input.assets}
spec: {retention: 7d}
---
apiVersion: arqonbus/v1
kind: Topic
metadata: {name: input.audio}
spec: {retention: 7d}
---
# A rig: the loudspeaker and microphone of ../bench/nvm.toml. Applying this file never resets what was spent.
apiVersion: arqonbus/v1
kind: Topic
metadata: {name: nvm.jobs}
spec:
  retention: 7d
  exclusive: true
  budget: {runs: 1000, joules: 500, seconds: 2h}
  schemas: [{name: arqonbus.nvm.job.v1, file: ../../operators/nvm/job.schema.json}]
---
apiVersion: arqonbus/v1
kind: Topic
metadata: {name: nvm.artifacts}
spec: {artifacts_of: nvm.jobs, retention: 7d}
---
apiVersion: arqonbus/v1
kind: Topic
metadata: {name: nvm.streams}
spec: {retention: 1d}
---
apiVersion: arqonbus/v1
kind: Topic
metadata: {name: bowlnet.jobs}
spec:
  results: bowlnet.features
  retention: 7d
  schemas: [{name: arqonbus.bowlnet.job.v1, file: ../../operators/bowlnet/job.schema.json}]
