# Sends audio to NVM for feature extraction, and the features to BowlNet for classification.
#
#   input.audio -> nvm.jobs => nvm.results -> bowlnet.jobs
apiVersion: arqonbus/v1
kind: Circuit
metadata:
  name: audio
spec:
  edges:
    - name: listen
      from: input.audio
      to: nvm.jobs
      when: data.seconds >= 0.5 && data.format in ["wav", "flac"]
      map: |
        {"job_id": data.id, "audio": data.audio, "format": data.format}
      key: data.id
      schema: arqonbus.nvm.job.v1

    - name: nvm
      from: nvm.jobs
      to: nvm.results
      operator: nvm

    # Only successful results are forwarded. Use `results: failed` for the failed ones.
    - name: classify
      from: nvm.results
      to: bowlnet.jobs
      map: |
        {"job_id": data.job_id, "features": data.result}
      schema: arqonbus.bowlnet.job.v1
      # These jobs need no order or priority. Do not inherit the options of the NVM job.
      job_options: drop
