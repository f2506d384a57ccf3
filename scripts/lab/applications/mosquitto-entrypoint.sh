#!/bin/sh
# Like the official entrypoint, this script gives /mosquitto to the user mosquitto, and skips read-only files.
# The broker switches to that user by itself.
[ "$(id -u)" != 0 ] || chown -R mosquitto:mosquitto /mosquitto 2>/dev/null
exec "$@"
