#!/bin/bash
# Installs the packages of package-lock.json into node_modules whenever that file has changed.
# Any npm from version 9 works, on any Node, because the pinned Node is one of the packages.
# Install scripts are disabled, because no package needs one.
set -euo pipefail
cd "$(dirname "$0")/.."

# need PACKAGE...: installs Debian packages if possible, and otherwise tells the user to install them.
need() {
  if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
    echo "setup: $why. Install it (Debian packages: $*), or run 'make setup' as root on Debian." >&2
    exit 1
  fi
  echo "setup: $why; installing $*"
  apt-get update -qq </dev/null
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" </dev/null >/dev/null
}

if [ -L node_modules ]; then
  exit 0 # This worktree links to another checkout's packages, so it must not change them.
fi
if ! cmp -s package-lock.json node_modules/.installed-lock.json; then
  if ! command -v npm >/dev/null; then
    why='npm is missing' need nodejs npm ca-certificates
  fi
  npm ci --ignore-scripts --no-audit --no-fund --update-notifier=false --loglevel=error
  cp package-lock.json node_modules/.installed-lock.json
fi

# The pinned Node is linked with libatomic, which a minimal Debian installation does not have.
node=node_modules/node-linux-$(uname -m | sed 's/x86_64/x64/; s/aarch64/arm64/')/bin/node
if ! problem=$("$node" --version 2>&1); then
  if [[ $problem == *libatomic* ]]; then
    why='libatomic.so.1 is missing' need libatomic1
  fi
  "$node" --version >/dev/null # For any other problem, this prints the error and fails.
fi

# `npx tap FILE` fails the first time unless tap was built for the plugins in .taprc.
if ! cmp -s .taprc node_modules/.installed-taprc; then
  PATH=$PWD/node_modules/.bin:$PATH tap build >/dev/null
  cp .taprc node_modules/.installed-taprc
fi
