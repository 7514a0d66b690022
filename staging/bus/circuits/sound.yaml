# Plays each sound in a room, and computes features of what the microphone heard.
#
#   input.audio -> nvm.jobs => nvm.results -> bowlnet.jobs => bowlnet.features
#
# The events carry only the names of artifacts, which hold the WAV files.
apiVersion: arqonbus/v1
kind: Circuit
metadata:
  name: sound
spec:
  edges:
    - name: play
      from: input.audio
      to: nvm.jobs
      # The policy nvm-safety requires the limits.
      map: |
        {"job_id": data.id, "waveform": data.wav, "limits": {"seconds": 20, "joules": 2}}
      schema: arqonbus.nvm.job.v1

    - name: nvm
      from: nvm.jobs
      to: nvm.results
      operator: nvm

    - name: resonate
      from: nvm.results
      to: bowlnet.jobs
      # The features of a simulated or unreliable capture must say so.
      map: |
        {"job_id": data.job_id, "audio": data.capture,
         "input_simulated": data.simulated, "input_flags": has(data.flags) ? data.flags : []}
      schema: arqonbus.bowlnet.job.v1
      job_options: drop

    - name: bowlnet
      from: bowlnet.jobs
      to: bowlnet.features
      operator: bowlnet
