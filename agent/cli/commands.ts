// The table of all commands that are API clients. Each command group, such as `agent service`,
// keeps its own table next to its code. A group's table is loaded when the command line names the
// group, and a command's code is loaded when the command runs. Commands that act on the local
// machine are listed in agent/local/local-commands.ts.

import type { AnyCommand, CommandGroup } from './command.ts'

export const commandGroups: readonly CommandGroup[] = [
  {
    type: 'group',
    name: 'address',
    short: 'Manage floating IP addresses',
    loadCommands: async () => (await import('./addresses/address-commands.ts')).addressCommands,
  },
  {
    type: 'group',
    name: 'config',
    short: 'Manage Swarm configs',
    loadCommands: async () => (await import('./secrets/secret-commands.ts')).configCommands,
  },
  {
    type: 'group',
    name: 'container',
    short: 'Manage containers on this node',
    loadCommands: async () =>
      (await import('./containers/container-commands.ts')).containerCommands,
  },
  {
    type: 'group',
    name: 'host',
    short: 'Manage host names (domains) and their HTTPS certificates',
    loadCommands: async () => (await import('./hosts/host-commands.ts')).hostCommands,
  },
  {
    type: 'group',
    name: 'image',
    short: 'Manage images on this node',
    loadCommands: async () => (await import('./images/image-commands.ts')).imageCommands,
  },
  {
    type: 'group',
    name: 'key',
    short: 'Manage access keys for CI jobs and remote users',
    loadCommands: async () => (await import('./access/access-commands.ts')).keyCommands,
  },
  {
    type: 'group',
    name: 'network',
    short: 'Manage networks',
    loadCommands: async () => (await import('./networks/network-commands.ts')).networkCommands,
  },
  {
    type: 'group',
    name: 'node',
    short: 'Manage Swarm nodes',
    loadCommands: async () => (await import('./nodes/node-commands.ts')).nodeCommands,
  },
  {
    type: 'group',
    name: 'secret',
    short: 'Manage Swarm secrets',
    loadCommands: async () => (await import('./secrets/secret-commands.ts')).secretCommands,
  },
  {
    type: 'group',
    name: 'service',
    short: 'Manage Swarm services',
    loadCommands: async () => (await import('./services/service-commands.ts')).serviceCommands,
  },
  {
    type: 'group',
    name: 'stack',
    short: 'Manage Swarm stacks',
    loadCommands: async () => (await import('./stacks/stack-commands.ts')).stackCommands,
  },
  {
    type: 'group',
    name: 'swarm',
    short: 'Manage Swarm',
    loadCommands: async () => (await import('./swarm/swarm-commands.ts')).swarmCommands,
  },
  {
    type: 'group',
    name: 'token',
    short: 'Manage the tokens with which machines join the cluster',
    loadCommands: async () => (await import('./swarm/token-commands.ts')).tokenCommands,
    loadDefault: async () => (await import('./swarm/token-commands.ts')).builtInTokenCommand,
  },
  {
    type: 'group',
    name: 'volume',
    short: 'Manage volumes on all nodes',
    loadCommands: async () => (await import('./volumes/volume-commands.ts')).volumeCommands,
  },
]

/** Returns the command groups and the top-level API commands. */
export async function loadApiCommands(): Promise<readonly AnyCommand[]> {
  return [...commandGroups, ...(await import('./plain-commands.ts')).plainCommands]
}
