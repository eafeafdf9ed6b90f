# After `-f deploy/compose.yaml`, Compose resolves the path in compose.camera.yaml from deploy/, and finds this file.
services:
  provision:
    extends: {file: ../compose.camera.services.yaml, service: provision}
  camera:
    extends: {file: ../compose.camera.services.yaml, service: camera}
