# Turns pictures into jobs for Genesis, whose workers compute the parameters needed to redraw each one.
#
#   input.assets -> genesis.jobs => genesis.results
apiVersion: arqonbus/v1
kind: Circuit
metadata:
  name: assets
spec:
  edges:
    - name: distil
      from: input.assets
      to: genesis.jobs
      # Skip pictures over the worker's size limit.
      when: data.width * data.height <= 2097152
      map: |
        {"job_id": data.id, "imageData": data.image, "width": data.width, "height": data.height,
         "assetType": has(data.assetType) ? data.assetType : "NoisyCheckerboard"}
      key: data.id
      schema: arqonbus.genesis.job.v1

    # Workers publish results without this edge. Declaring it shows them in `arqon circuit describe assets`.
    - name: genesis
      from: genesis.jobs
      to: genesis.results
      operator: genesis
