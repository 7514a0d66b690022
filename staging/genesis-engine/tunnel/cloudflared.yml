# Gives the engine on this host a stable URL, without opening a port. See ../README.md.
tunnel: 00000000-0000-0000-0000-000000000000    # from `cloudflared tunnel create`
credentials-file: /etc/cloudflared/genesis.json

ingress:
  - hostname: genesis.staging.example
    path: ^/distill$
    service: http://127.0.0.1:3000
    # The engine has no authentication. Keep this in the rule: cloudflared does not enforce a top-level `access`.
    originRequest:
      access:
        required: true
        teamName: your-team
        audTag: [your-application-audience-tag]
  - service: http_status:404
