// The API commands that do not belong to a command group such as `agent service`. This file is
// loaded only if the first word of the command line is not one of the groups in commands.ts.

import { auditCommand } from './access/access-commands.ts'
import { type CliCommand, exactly } from './command.ts'
import { copyCommand } from './containers/container-commands.ts'
import { loginCommands } from './logins/login-commands.ts'
import { clusterCommands } from './swarm/swarm-commands.ts'
import { systemCommands } from './system/system-commands.ts'
import { taskCommands } from './tasks/task-commands.ts'
import { topCommand } from './top/top-commands.ts'
import { upgradeCommand } from './upgrade/upgrade-command.ts'

const completionCommand: CliCommand = {
  type: 'command',
  name: 'completion',
  usage: '(bash|zsh|fish)',
  short: 'Generate the completion script for a shell',
  arguments: exactly(1),
  flags: [],
  run: async (context) => (await import('./completion.ts')).showCompletionScript(context),
}

export const plainCommands: readonly CliCommand[] = [
  ...clusterCommands,
  ...loginCommands,
  ...taskCommands,
  ...systemCommands,
  copyCommand,
  topCommand,
  auditCommand,
  upgradeCommand,
  completionCommand,
]
