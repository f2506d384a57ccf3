// Every command that is a client of the API. Each group has its table beside its code, which is loaded when
// a row runs. Commands that act on this machine stand in agent/local-commands.ts.

import { type AnyCommand, type CliCommand, exactly } from './command.ts'
import { containerCommands } from './containers/container-commands.ts'
import { hostCommands } from './hosts/host-commands.ts'
import { imageCommands } from './images/image-commands.ts'
import { loginCommands } from './logins/login-commands.ts'
import { networkCommands } from './networks/network-commands.ts'
import { nodeCommands } from './nodes/node-commands.ts'
import { configCommands, secretCommands } from './secrets/secret-commands.ts'
import { serviceCommands } from './services/service-commands.ts'
import { stackCommands } from './stacks/stack-commands.ts'
import { clusterCommands, swarmCommands } from './swarm/swarm-commands.ts'
import { systemCommands } from './system/system-commands.ts'
import { taskCommands } from './tasks/task-commands.ts'
import { topCommand } from './top/top-commands.ts'
import { volumeCommands } from './volumes/volume-commands.ts'

const completionCommand: CliCommand = {
  type: 'command',
  name: 'completion',
  usage: '(bash|zsh|fish)',
  short: 'Generate the completion script for a shell',
  arguments: exactly(1),
  flags: [],
  run: async (context) => (await import('./completion.ts')).showCompletionScript(context),
}

/** The table of `runCli`. */
export const apiCommands: readonly AnyCommand[] = [
  { type: 'group', name: 'config', short: 'Manage Swarm configs', commands: configCommands },
  {
    type: 'group',
    name: 'container',
    short: 'Manage containers of this node',
    commands: containerCommands,
  },
  {
    type: 'group',
    name: 'host',
    short: 'Manage host names and their certificates',
    commands: hostCommands,
  },
  { type: 'group', name: 'image', short: 'Manage images of this node', commands: imageCommands },
  { type: 'group', name: 'network', short: 'Manage networks', commands: networkCommands },
  { type: 'group', name: 'node', short: 'Manage Swarm nodes', commands: nodeCommands },
  { type: 'group', name: 'secret', short: 'Manage Swarm secrets', commands: secretCommands },
  { type: 'group', name: 'service', short: 'Manage Swarm services', commands: serviceCommands },
  { type: 'group', name: 'stack', short: 'Manage Swarm stacks', commands: stackCommands },
  { type: 'group', name: 'swarm', short: 'Manage Swarm', commands: swarmCommands },
  { type: 'group', name: 'volume', short: 'Manage volumes of all nodes', commands: volumeCommands },
  ...clusterCommands,
  ...loginCommands,
  ...taskCommands,
  ...systemCommands,
  topCommand,
  completionCommand,
]
