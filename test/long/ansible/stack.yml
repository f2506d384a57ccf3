version: "3.8"
services:
  web:
    image: ${IMAGE}
    networks: [mesh]
    secrets: [token]
networks:
  mesh: {external: true}
secrets:
  token: {external: true}
