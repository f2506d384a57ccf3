// Defines the flags that `service run` and `stack run` share.

import { execFlags, registryAuthFlag } from '../flags/common-flags.ts'
import type { Flag } from '../flags/flags.ts'

export const runFlags: readonly Flag[] = [
  ...execFlags.filter(({ name }) => ['env', 'tty', 'user', 'workdir'].includes(name)),
  { name: 'detach', short: 'd', kind: 'bool', help: 'Print the name of the job, and do not wait' },
  { name: 'entrypoint', kind: 'command', help: "Replace the service's entrypoint and arguments" },
  { name: 'image', kind: 'string', help: "Use this image instead of the service's image" },
  {
    name: 'interactive',
    short: 'i',
    kind: 'bool',
    help: 'Send the input of the terminal to the command',
  },
  {
    name: 'no-tty',
    alias: 'no-TTY',
    short: 'T',
    kind: 'bool',
    help: 'Do not allocate a pseudo-TTY',
  },
  { name: 'rm', kind: 'bool', help: 'Remove the job when it has ended', default: 'true' },
  {
    name: 'slot',
    kind: 'string',
    help: 'Use the node and the volumes of this replica, or of this node for a global service (default: the first)',
  },
  registryAuthFlag,
]
