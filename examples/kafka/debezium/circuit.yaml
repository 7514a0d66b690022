apiVersion: arqonbus/v1
kind: Circuit
metadata:
  name: customers
spec:
  edges:
    - name: changes
      from: shop.public.customers
      to: mailing.jobs
      start: earliest
      order: key
      map: |
        {"customer": event.key, "row": event.tombstone ? null : data}
