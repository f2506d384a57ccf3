#!/usr/bin/env -S node --
// Starts the client with the user's own Node.js. On Windows, npm reads the program from the first line.
// The "--" keeps Node.js from reading the client's --env-file. Older versions must be able to parse this file.

import { existsSync } from 'node:fs'

const bundleUrl = () => new URL('../../dist/agent-client.mjs', import.meta.url)
const [major, minor] = process.versions.node.split('.').map(Number)

// Version 22.15 added zstd and the hooks of strip-types.mjs. Most releases of version 23 lack them.
if (major < 24 && (major !== 22 || minor < 15)) {
  process.stderr.write(
    `The Skep client needs Node.js 22.15 or a later LTS version, but this is Node.js ${process.versions.node}. Install the current LTS version of Node.js.\n`,
  )
  process.exitCode = 1
} else if (typeof SKEP_VERSION === 'undefined' && existsSync(bundleUrl())) {
  // The bundle begins with this file too, but defines SKEP_VERSION. A package from a Git URL has no
  // bundle, because an install script would need the development tools. It runs the sources instead.
  import(bundleUrl().href)
} else {
  // Some versions call these features experimental, and would print a warning for every command.
  process.removeAllListeners('warning')
  import('./strip-types.mjs')
    .then(() => import('../client/run-client.ts'))
    .then(({ runClient }) => runClient(process.argv.slice(2)))
    .then((code) => {
      process.exitCode = code
    })
}
