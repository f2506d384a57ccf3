#!/bin/sh
# Like the official entrypoint, this script gives the working directory to the user valkey and switches to that user.
set -e
[ "${1#-}" = "$1" ] || set -- valkey-server "$@"
if [ "$1" = valkey-server ] && [ "$(id -u)" = 0 ]; then
  find . ! -user valkey -exec chown valkey {} +
  exec gosu valkey "$0" "$@"
fi
exec "$@"
