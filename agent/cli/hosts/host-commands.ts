// The command table of `agent host`.

import { atLeast, type CliCommand, none } from '../command.ts'
import { filterFlag, inspectFormatFlag, listFormatFlag } from '../flags/common-flags.ts'

export const hostCommands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'ca',
    usage: '',
    short: "Print the root certificate of the cluster's internal CA, to install on client devices",
    arguments: none,
    flags: [],
    run: async (context) => (await import('./hosts.ts')).showHostRoot(context),
  },
  {
    type: 'command',
    name: 'inspect',
    usage: '[OPTIONS] HOSTNAME [HOSTNAME...]',
    short: 'Display detailed information on one or more host names',
    arguments: atLeast(1),
    flags: [inspectFormatFlag],
    run: async (context) => (await import('./hosts.ts')).inspectHosts(context),
  },
  {
    type: 'command',
    name: 'ls',
    aliases: ['list'],
    usage: '[OPTIONS]',
    short: 'List host names, their services and their certificates',
    arguments: none,
    flags: [
      { name: 'quiet', short: 'q', kind: 'bool', help: 'Only display host names' },
      listFormatFlag,
      { ...filterFlag, help: 'Provide filter values ("name=", "service=", "problem=true")' },
    ],
    run: async (context) => (await import('./hosts.ts')).listHosts(context),
  },
  {
    type: 'command',
    name: 'retry',
    usage: 'HOSTNAME [HOSTNAME...]',
    short: 'Request a certificate from the ACME server now (at most three times an hour)',
    arguments: atLeast(1),
    flags: [],
    run: async (context) => (await import('./hosts.ts')).retryHosts(context),
  },
]
