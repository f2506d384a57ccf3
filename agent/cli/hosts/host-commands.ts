// The command table of `agent host`.

import { atLeast, type CliCommand, none } from '../command.ts'
import { filterFlag, inspectFormatFlag, listFormatFlag } from '../flags/common-flags.ts'

const rotationFlags = [
  {
    name: 'rotate',
    kind: 'bool',
    help: 'Create a new root certificate and print both roots. The old root keeps signing until --finish',
  },
  {
    name: 'finish',
    kind: 'bool',
    help: 'Finish the rotation: reissue all certificates with the new root, and delete the old key',
  },
  { name: 'abort', kind: 'bool', help: 'Cancel the rotation, and delete the new root' },
  {
    name: 'compromised',
    kind: 'bool',
    help: 'With --rotate, switch to a new root immediately. Devices reject the sites until they trust the new root',
  },
] as const

export const hostCommands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'ca',
    usage: '[OPTIONS]',
    short: "Print the root certificate of the cluster's internal CA, to install on client devices",
    arguments: none,
    flags: rotationFlags,
    run: async (context) =>
      rotationFlags.some(({ name }) => context.flags.isOn(name))
        ? (await import('./host-rotation.ts')).rotateHostRoot(context)
        : (await import('./hosts.ts')).showHostRoot(context),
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
    name: 'rekey',
    usage: 'HOSTNAME [HOSTNAME...]',
    short: 'Replace the private key and the certificate of one or more host names',
    arguments: atLeast(1),
    flags: [],
    run: async (context) => (await import('./hosts.ts')).requestCertificates(context, 'rekey'),
  },
  {
    type: 'command',
    name: 'retry',
    usage: 'HOSTNAME [HOSTNAME...]',
    short: 'Request a certificate from the ACME server now (at most three times an hour)',
    arguments: atLeast(1),
    flags: [],
    run: async (context) => (await import('./hosts.ts')).requestCertificates(context, 'retry'),
  },
]
