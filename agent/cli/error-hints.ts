// Makes the errors of some commands more helpful. The API must keep Docker's texts, which identify
// objects by ID and rarely suggest a fix. The CLI replaces the IDs with names and adds a hint below
// the error. This file is loaded only after a command has failed.

import type { CodedError } from '../../core/base/error.ts'
import { shellWord } from '../../core/base/shell-word.ts'
import { changeAdvice } from '../../core/spec/service-advice.ts'
import { isViaProxy } from '../base/error-texts.ts'
import type { ApiClient } from './api.ts'
import type { ServiceJson } from './api-json.ts'
import { type CommandContext, unlessFailing } from './command.ts'
import { withNames } from './object-names.ts'
import { workerInfo } from './tasks/own-tasks.ts'

interface Hint {
  /** The commands that the hint applies to, without the leading "agent". */
  readonly commands: readonly string[]
  /** A pattern for one line of the error, after IDs have been replaced with names. */
  readonly pattern?: RegExp
  /** A condition for Skep's own errors, whose words may change. */
  readonly when?: (line: string, error: CodedError) => boolean
  /** Returns the hint. The arguments are the capture groups of `pattern`. A hint that must ask the cluster is a function. */
  readonly text: (...groups: readonly string[]) => string | ((api: ApiClient) => Promise<string>)
}

const joinCommands = ['join', 'swarm join']
const leaveCommands = ['leave', 'swarm leave']
const availabilities = ['active', 'pause', 'drain']

const noPreviousSpec = /service (\S+) does not have a previous spec/

const hints: readonly Hint[] = [
  {
    commands: ['node update', 'init', 'swarm init', ...joinCommands],
    pattern: /invalid availability:? "(.*?)"/i,
    text: (value = '') => {
      const meant = availabilities.find((each) => value.toLowerCase().startsWith(each.slice(0, 4)))
      return meant === undefined
        ? 'Use --availability active, pause or drain.'
        : `Did you mean "--availability ${meant}"?`
    },
  },
  {
    commands: joinCommands,
    pattern: /^(?=.*(?:within [\d.]+ s|timed? ?out|no route to host))(?:.*[\w\]]:(\d+)\b)?/i,
    when: (line) => !isViaProxy(line),
    text: (port = '2377') =>
      `Check that the manager is running, and that no firewall blocks TCP port ${port} between this machine and the manager.`,
  },
  {
    commands: joinCommands,
    when: isViaProxy,
    text: () =>
      'Check the value of --proxy, and that the proxy allows connections to port 443 of that domain.',
  },
  {
    commands: ['node exec', 'port-forward', 'stack restart'],
    pattern: /node \S+ is ambiguous/,
    text: () =>
      'Use an ID from "agent node ls". "agent node inspect --pretty ID" shows the address and the hardware of a node.',
  },
  {
    commands: ['port-forward'],
    when: (_line, { detail }) => detail['isUnknownName'] === true,
    text: () =>
      'To reach a node or its LAN, add the address, as in "agent port-forward NODE 8080:127.0.0.1:80".',
  },
  {
    commands: joinCommands,
    pattern: /valid join token is necessary/,
    text: () =>
      'The token is mistyped or no longer valid. Run "agent token worker" on a manager to print the current token.',
  },
  {
    commands: joinCommands,
    pattern: /already part of a swarm/,
    text: () =>
      'If this node has only lost contact with its managers, run "agent reconnect ADDRESS" with the address of a manager or with the join token. The node then keeps its tasks and volumes.',
  },
  {
    commands: leaveCommands,
    pattern: /--force-new-cluster/,
    text: () =>
      'To leave safely, run "agent node update --availability drain --wait NODE" for this node, and move the data that it lists. Then run "agent node demote NODE", and "agent leave" again.',
  },
  {
    commands: ['node rm'],
    pattern: /node (\S+) is not down and can't be removed/,
    text: (node) =>
      `Run "agent node exec ${node} agent leave" and wait until the node is down, or add --force to remove it now.`,
  },
  {
    commands: ['node rm'],
    pattern: /node (\S+) is a cluster manager/,
    text: (node) => `Run "agent node demote ${shellWord(node)}" first.`,
  },
  {
    commands: ['node demote', 'node update'],
    pattern: /would result in a loss of quorum/,
    text: () =>
      'Too few of the other managers can vote. First demote those that are unreachable or still being promoted, which "agent status" names.',
  },
  {
    commands: ['node demote', 'node update'],
    pattern: /demote the last manager/,
    text: () =>
      'First promote another node that all nodes can reach, with "agent node promote NODE".',
  },
  {
    commands: ['network rm'],
    pattern: /network (\S+) is in use by service (\S+)/,
    text: (network, name) => async (api) => {
      const path = `/services/${encodeURIComponent(name)}`
      const labels = (await unlessFailing(api.get<ServiceJson>(path)))?.Spec?.Labels ?? {}
      const change = { flags: `--network-rm ${network}`, edit: 'remove the network' }
      return `Remove the service first, or ${changeAdvice({ name, labels }, change)}.`
    },
  },
  {
    commands: ['service rollback', 'service update'],
    pattern: noPreviousSpec,
    text: (service) =>
      `There is nothing to roll back to: either ${service} has never been updated, or its last update was already rolled back automatically, which discards the failed version. Run "agent service inspect --pretty ${service}" to see the current version.`,
  },
]

/** The commands whose errors may contain IDs. */
const commandsWithIds = /^(?:node \w+|network \w+|recover)$/

/**
 * Part of Docker's error message when a manager tries to leave the cluster. The CLI replaces this
 * advice, because Skep has a dedicated command for recovery.
 */
const dockerRecovery = 'reinitialize it with `--force-new-cluster`'

/**
 * Returns an improved error message for a failed command. IDs are replaced with names, and a hint
 * is added below each known error.
 */
export async function explainError(
  { api, path }: Pick<CommandContext, 'api' | 'path'>,
  error: CodedError,
): Promise<string> {
  const { message } = error
  const command = path.slice(path.indexOf(' ') + 1)
  const hasIds = commandsWithIds.test(command) || noPreviousSpec.test(message)
  const named = hasIds ? await withNames(api, message) : message
  const own = hints.filter(({ commands }) => commands.includes(command))
  const lines: string[] = []
  for (const line of named.split('\n')) {
    lines.push(line.replace(dockerRecovery, 'run "agent recover" on a remaining manager'))
    for (const text of own.flatMap((hint) => hintFor(hint, line, error)))
      lines.push(typeof text === 'string' ? text : await text(api))
  }
  if (message.includes('too few managers are online') && !joinCommands.includes(command))
    lines.push('Run "agent status" to see which managers are unreachable or locked.')
  const isForManager = needsManager.test(message) || error.detail['needsManager'] === true
  return [...lines, ...(isForManager ? await managerHint(api, command) : [])].join('\n')
}

/** These texts are Docker's. */
const needsManager = /not a swarm manager|from a worker node/

async function managerHint(api: ApiClient, command: string): Promise<readonly string[]> {
  const managers = (await workerInfo(api))?.Swarm?.RemoteManagers ?? []
  const hosts = managers.map(({ Addr = '' }) => Addr.replace(/:\d+$/, '')).toSorted()
  if (hosts.length === 0) return []
  return [
    `This node is a worker. Run the command on a manager (${hosts.join(', ')}), or add "--host ssh://USER@${hosts[0]}".`,
    ...(/\bps$/.test(command)
      ? ['To list the containers of this node, run "agent container ls".']
      : []),
  ]
}

function hintFor(
  { pattern = /^/, when, text }: Hint,
  line: string,
  error: CodedError,
): readonly ReturnType<Hint['text']>[] {
  const match = pattern.exec(line)
  return match === null || when?.(line, error) === false ? [] : [text(...match.slice(1))]
}
