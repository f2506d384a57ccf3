// The command table of `agent swarm`, and of the top-level commands that manage the cluster. The
// top-level `init` and `join` also start the agent, so they are defined in
// agent/local/local-commands.ts.

import { atLeast, between, type CliCommand, exactly, none } from '../command.ts'
import { acceptanceFlags } from '../flags/acceptance-flags.ts'
import { confirmFlag, listFormatFlag, quietProgressFlag } from '../flags/common-flags.ts'
import type { Flag } from '../flags/flags.ts'
import {
  caFlags,
  dryRunFlag,
  initFlags,
  joinFlags,
  keyFileFlag,
  proxyFlag,
  swarmFlags,
} from './swarm-flags.ts'

const rotateFlag = (help: string): Flag => ({ name: 'rotate', kind: 'bool', help })
const quietTokenFlag: Flag = { name: 'quiet', short: 'q', kind: 'bool', help: 'Only display token' }

const initCommand: CliCommand = {
  type: 'command',
  name: 'init',
  usage: '[OPTIONS]',
  short: 'Initialize a swarm',
  arguments: none,
  flags: initFlags,
  run: async (context) => (await import('./swarm.ts')).initSwarm(context),
}
const leaveCommand: CliCommand = {
  type: 'command',
  name: 'leave',
  usage: '[OPTIONS]',
  short: 'Leave the swarm',
  arguments: none,
  flags: [
    {
      name: 'force',
      short: 'f',
      kind: 'bool',
      help: 'Force this node to leave the swarm, ignoring warnings',
    },
  ],
  run: async (context) => (await import('./swarm.ts')).leaveSwarm(context),
}
const unlockCommand: CliCommand = {
  type: 'command',
  name: 'unlock',
  usage: '',
  short: 'Unlock swarm',
  arguments: none,
  flags: [],
  run: async (context) => (await import('./unlock-key.ts')).unlockSwarm(context),
}
export const joinTokenCommand: CliCommand = {
  type: 'command',
  name: 'join-token',
  usage: '[OPTIONS] (worker|manager)',
  short: 'Manage join tokens',
  arguments: exactly(1),
  flags: [rotateFlag('Rotate join token'), quietTokenFlag],
  run: async (context) => (await import('./join-tokens.ts')).showJoinToken(context),
}
const caCommand: CliCommand = {
  type: 'command',
  name: 'ca',
  usage: '[OPTIONS]',
  short: 'Display and rotate the root CA',
  arguments: none,
  flags: [
    ...caFlags,
    rotateFlag(
      'Rotate the swarm CA - if no certificate or key are provided, new ones will be generated',
    ),
    {
      name: 'ca-cert',
      kind: 'pemFile',
      help: 'Not supported; Skep generates its own CA certificate and rejects this flag',
    },
    {
      name: 'ca-key',
      kind: 'pemFile',
      help: 'Not supported; Skep generates its own CA key and rejects this flag',
    },
    {
      name: 'compromised',
      kind: 'bool',
      help: 'Treat the current CA key as compromised, and list the workers, which must be re-admitted',
    },
    {
      name: 'detach',
      short: 'd',
      kind: 'bool',
      help: 'Exit immediately instead of waiting for the root rotation to converge',
    },
    quietProgressFlag,
  ],
  run: async (context) => (await import('./swarm-ca.ts')).manageCa(context),
}

export const swarmCommands: readonly CliCommand[] = [
  caCommand,
  {
    type: 'command',
    name: 'import',
    usage: '[OPTIONS] [STACK...]',
    short: 'Copy the stacks of a running Docker Swarm into this cluster',
    arguments: atLeast(0),
    flags: [
      dryRunFlag,
      {
        name: 'from',
        kind: 'string',
        help: 'Docker socket of a Swarm manager',
        default: 'unix:///var/run/docker.sock',
      },
      {
        name: 'include',
        kind: 'list',
        help: 'Start this service immediately, although it could then run twice',
      },
    ],
    run: async (context) => (await import('./import.ts')).importSwarm(context),
  },
  initCommand,
  {
    type: 'command',
    name: 'join',
    usage: '[OPTIONS] HOST:PORT',
    short: 'Join a swarm as a node and/or manager',
    arguments: exactly(1),
    flags: joinFlags,
    run: async (context) => (await import('./swarm.ts')).joinSwarm(context),
  },
  joinTokenCommand,
  leaveCommand,
  unlockCommand,
  {
    type: 'command',
    name: 'unlock-key',
    usage: '[OPTIONS]',
    short: 'Manage the unlock key',
    arguments: none,
    flags: [rotateFlag('Rotate unlock key'), quietTokenFlag],
    run: async (context) => (await import('./unlock-key.ts')).showUnlockKey(context),
  },
  {
    type: 'command',
    name: 'update',
    usage: '[OPTIONS]',
    short: 'Update the swarm',
    arguments: none,
    flags: [
      {
        name: 'autolock',
        kind: 'bool',
        help: 'Change manager autolocking setting (true|false)',
      },
      {
        name: 'name',
        kind: 'string',
        help: 'Name of the cluster in alerts, "agent status" and the web UI ("" uses the name of the first manager)',
      },
      {
        name: 'offline-secrets',
        kind: 'bool',
        help: 'Let workers keep encrypted copies of secrets, to restart tasks without a manager (true|false)',
        default: 'true',
      },
      {
        name: 'default-addr-pool',
        kind: 'list',
        help: 'Address pool of future networks in CIDR format ("" restores the default)',
      },
      {
        name: 'default-addr-pool-mask-length',
        kind: 'uint32',
        help: 'Subnet mask length of future networks',
      },
      {
        name: 'host-labels',
        kind: 'string',
        help: 'Serve the host names in the labels of a reverse proxy, instead of that proxy ("traefik", "caddy", "none")',
      },
      {
        ...confirmFlag,
        help: 'Do not prompt or refuse at a change of --host-labels, --node-domain or --trusted-nodes (also --yes or -y)',
      },
      ...swarmFlags,
    ],
    isHelpWithoutFlags: true,
    run: async (context) => (await import('./swarm.ts')).updateSwarm(context),
  },
]

/** The top-level commands that manage the cluster, such as `agent leave`. */
export const clusterCommands: readonly CliCommand[] = [
  leaveCommand,
  unlockCommand,
  caCommand,
  {
    type: 'command',
    name: 'reconnect',
    usage: '[OPTIONS] [HOST[:PORT] | TOKEN]...',
    short: 'Tell this node the new addresses of its managers',
    arguments: atLeast(0),
    flags: [{ ...proxyFlag, help: `${proxyFlag.help}, or "" for none` }],
    run: async (context) => (await import('./reconnect.ts')).reconnectNode(context),
  },
  {
    type: 'command',
    name: 'recover',
    usage: '[OPTIONS]',
    short: 'Recover from a loss of quorum, with this node as the only manager',
    arguments: none,
    flags: [
      dryRunFlag,
      {
        name: 'yes-the-others-are-gone',
        kind: 'bool',
        help: 'Recover even if other managers are still reachable or have nodes connected to them',
      },
      {
        name: 'advertise-addr',
        kind: 'string',
        help: 'Advertised address (format: "<ip|interface>[:port]")',
      },
    ],
    run: async (context) => (await import('./recover.ts')).recoverSwarm(context),
  },
  {
    type: 'command',
    name: 'backup',
    usage: '[OPTIONS] [FILE|ls|inspect]',
    short: 'Save the cluster state (not volume data) to a file or a backup target',
    arguments: between(0, 1),
    flags: [
      ...acceptanceFlags,
      {
        name: 'forget',
        kind: 'string',
        help: 'Delete the stored backup or the origin of this name',
      },
      { name: 'keep', kind: 'string', help: 'Scheduled backups to keep (initially "7d 4w 6mo")' },
      listFormatFlag,
      keyFileFlag,
      { name: 'now', kind: 'bool', help: 'Make a scheduled backup now' },
      { name: 'schedule', kind: 'string', help: 'Cron expression for automatic backups, or "off"' },
      { name: 'show', kind: 'bool', help: 'Show the schedule and its last result' },
      {
        name: 'target',
        kind: 'string',
        help: 'Secret that names the target of scheduled backups (initially "backup")',
      },
    ],
    run: async (context) => (await import('./backup-schedule.ts')).runBackupCommand(context),
  },
]
