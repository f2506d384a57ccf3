// The command table of `agent login` and `agent logout`.

import { between, type CliCommand } from '../command.ts'
import { listFormatFlag } from '../flags/common-flags.ts'

export const loginCommands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'login',
    usage: '[OPTIONS] [REGISTRY|ls]',
    short: 'Store registry credentials for all nodes (default: Docker Hub)',
    arguments: between(0, 1),
    flags: [
      { name: 'username', short: 'u', kind: 'string', help: 'Username' },
      { name: 'password', short: 'p', kind: 'string', help: 'Password or access token' },
      { name: 'password-stdin', kind: 'bool', help: 'Take the password from stdin' },
      {
        name: 'ls',
        alias: 'list',
        kind: 'bool',
        help: 'List the stored registry credentials, without passwords',
      },
      listFormatFlag,
    ],
    run: async (context) => (await import('./logins.ts')).logIn(context),
  },
  {
    type: 'command',
    name: 'logout',
    usage: '[REGISTRY]',
    short: 'Remove stored registry credentials (default: Docker Hub)',
    arguments: between(0, 1),
    flags: [],
    run: async (context) => (await import('./logins.ts')).logOut(context),
  },
]
