// Builds the error for an unknown command. If the command exists in Docker, Compose or kubectl, the
// error includes a hint from the table below. If the command is misspelled, the error lists similar
// names.

import type { CodedError } from '../../core/base/error.ts'
import { similarNames } from '../../core/base/similar.ts'
import { type AnyCommand, exitError } from './command.ts'

const domainAdvice =
  'To give a service of a stack a domain, add skep.host=DOMAIN to its "labels" in the Compose file, and run "agent stack deploy". For any other service, use "agent service update --label-add skep.host=DOMAIN SERVICE".'

/**
 * Each row lists commands that users might type by mistake, and the hint to show for them. The
 * commands are written without the leading "agent".
 */
export const mistakes: readonly (readonly [commands: readonly string[], hint: string])[] = [
  [
    ['run', 'create'],
    'To run an image in the cluster, use "agent service create IMAGE".\nTo run one container on this node, use "agent container run IMAGE".\nTo run a command with the settings of a service, use "agent service run SERVICE COMMAND".',
  ],
  [
    ['deploy', 'up', 'apply', 'service deploy', 'stack create', 'stack update'],
    'To deploy or update a Compose file, use "agent stack deploy -c FILE STACK".',
  ],
  [
    ['compose'],
    'Skep runs a Compose project as a stack. In the directory of the project, use\n"agent stack deploy", "agent stack ps", "agent stack logs", "agent stack run SERVICE COMMAND",\n"agent stack stop", "agent stack start", "agent stack restart" or "agent stack rm".\nTo run a command in a running service, use "agent stack exec SERVICE COMMAND".',
  ],
  [
    ['domain', 'domains', 'hosts', 'cert', 'certs', 'certificate', 'host add', 'host create'],
    `To list the domains and their certificates, use "agent host ls".\n${domainAdvice}`,
  ],
  [
    ['alert', 'alerts'],
    'Skep sends alerts to the URL in each secret that has the label skep.alert. To add a receiver, pass its URL to\n"agent secret create --label skep.alert=FORMAT NAME -", where FORMAT is for example ntfy or slack.\nTo see the current problems, use "agent status".',
  ],
  [['down'], 'To remove a stack, use "agent stack rm STACK".'],
  [
    ['build', 'image build'],
    'To build the images of a Compose project, use "agent stack build".\nTo copy any other image to the cluster, use "agent image push IMAGE".',
  ],
  [['images'], 'To list the images on this node, use "agent image ls".'],
  [['pull'], 'To download an image to this node, use "agent image pull IMAGE".'],
  [['push'], 'To copy an image to the cluster, use "agent image push IMAGE".'],
  [['ls', 'services'], 'To list the services, use "agent service ls".'],
  [['nodes'], 'To list the nodes, use "agent node ls".'],
  [
    ['rm'],
    'To remove a stack, use "agent stack rm STACK".\nTo remove a service, use "agent service rm SERVICE".\nTo remove a standalone container, use "agent container rm CONTAINER".',
  ],
  [
    ['scale', 'stack scale'],
    'To change the number of replicas in a stack, set deploy.replicas in its Compose file, and run "agent stack deploy".\nFor any other service, use "agent service scale SERVICE=REPLICAS".',
  ],
  [
    ['rollback'],
    'To undo the last deployment of a stack, use "agent stack rollback".\nFor a service outside a stack, use "agent service rollback SERVICE".',
  ],
  [['stats'], 'To see the resource usage of nodes and services, use "agent top".'],
  [
    ['drain', 'node drain'],
    'To move all tasks off a node, use "agent node update --availability drain NODE".',
  ],
  [
    ['node activate', 'node undrain', 'node uncordon', 'node resume'],
    'To let a node run tasks again, use "agent node update --availability active NODE".',
  ],
  [
    ['node pause', 'node cordon'],
    'To keep new tasks off a node, use "agent node update --availability pause NODE".',
  ],
  [['node label'], 'To label a node, use "agent node update --label-add KEY=VALUE NODE".'],
  [
    ['node add', 'node create', 'node join'],
    'To add a node, run "agent token worker" on a manager, and run the command that it\nprints on the new machine.',
  ],
  [
    ['service restart'],
    'To restart a service of a stack, use "agent stack restart STACK SERVICE".\nFor any other service, use "agent service update --force SERVICE".',
  ],
  [
    ['service stop'],
    'To stop a service without removing it, use "agent service scale SERVICE=0".\nFor a service of a stack, "agent stack stop STACK SERVICE" remembers the number of replicas.',
  ],
  [
    ['service start'],
    'To start a service that was scaled to 0, use "agent service scale SERVICE=1".\nFor a stopped service of a stack, use "agent stack start STACK SERVICE".',
  ],
  [
    ['service exec'],
    'To run a command in a service of a stack, use "agent stack exec SERVICE COMMAND".\nFor any other task, use "agent exec SERVICE.SLOT COMMAND".',
  ],
  [['stack kill', 'stack pause'], 'To stop the services of a stack, use "agent stack stop".'],
  [
    ['stack pull'],
    'To update the images of a stack, use "agent stack deploy", which looks up their tags.',
  ],
  [
    ['secret update'],
    'A secret cannot be changed. In a stack, edit its file and run "agent stack deploy".\nOtherwise, create a new secret, and switch to it with\n"agent service update --secret-rm OLD --secret-add NEW SERVICE".',
  ],
  [
    ['config update'],
    'A config cannot be changed. In a stack, edit its file and run "agent stack deploy".\nOtherwise, create a new config, and switch to it with\n"agent service update --config-rm OLD --config-add NEW SERVICE".',
  ],
]

/**
 * Returns the error for an unknown subcommand of a command group. Examples of groups are "agent"
 * and "agent node".
 */
export function unknownCommand(
  group: { readonly path: string; readonly commands: readonly AnyCommand[] },
  word: string,
): CodedError {
  const [program, ...groupWords] = group.path.split(' ')
  const typed = [...groupWords, word].join(' ')
  const hint = mistakes.find(([commands]) => commands.includes(typed))?.[1]
  const guesses = similarNames(
    word,
    group.commands.map((command) => command.name),
  ).map((name) => `    ${group.path} ${name}`)
  const parts = [`${program}: unknown command: ${group.path} ${word}`]
  if (hint !== undefined) parts.push(hint)
  else if (guesses.length > 0) parts.push(`Did you mean this?\n${guesses.join('\n')}`)
  if (groupWords.length > 0) parts.push(`Usage:  ${group.path}`)
  parts.push(`Run '${group.path} --help' for more information`)
  return exitError(parts.join('\n\n'), 1)
}
