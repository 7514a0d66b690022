# Has NVM play each sound, and sends its capture to BowlNet. `audio` is the name of an artifact with a WAV file.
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
      when: data.seconds >= 0.5 && data.format == "wav"
      map: |
        {"job_id": data.id, "waveform": data.audio}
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
      # The features of a simulated or unreliable capture must say so.
      map: |
        {"job_id": data.job_id, "audio": data.capture,
         "input_simulated": data.simulated, "input_flags": has(data.flags) ? data.flags : []}
      schema: arqonbus.bowlnet.job.v1
      # These jobs need no order or priority. Do not inherit the options of the NVM job.
      job_options: drop
