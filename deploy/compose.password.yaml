# On top of compose.yaml: clients must send the password (AUTH in Redis, `Authorization: Bearer` in REST).
services:
  kv-controller: &controller
    environment:
      TERCET_PASSWORD_FILE: /run/secrets/tercet_password
      TERCET_PROTECTED_MODE: "yes"
    secrets: [tercet_password]
  kv-controller2: *controller
