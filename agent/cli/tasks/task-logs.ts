// Implements `service logs`, which prints the log lines of a service's tasks, each prefixed with
// its task and node. The daemon sends stdout and stderr frames (agent/base/log-frames.ts). Each
// frame holds one line, which starts with the IDs of its source.
//
//   line:  [timestamp ] com.docker.swarm.node.id=..,..task.id=.. text

import { CodedError } from '../../../core/base/error.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import { isOnEachNode } from '../../../core/object/node-scope.ts'
import type { TaskJson } from '../api-json.ts'
import type { CliOutput } from '../cli-io.ts'
import { type CommandContext, exitError } from '../command.ts'
import { copyBytes, readFrames } from '../containers/conversation.ts'
import { cut } from '../flags/key-value.ts'
import { parseTimestamp } from '../flags/timestamp.ts'
import { compareText } from '../output/natural-order.ts'
import { truncateId } from '../output/table.ts'
import { checkOneNode } from './one-node.ts'
import { taskIdLabel } from './own-tasks.ts'
import { resolveName, type Target } from './resolve-name.ts'
import { isLive } from './slot-tasks.ts'
import { type NameResolver, nameResolver } from './task-list.ts'

const newline = 10

/** Runs `service logs` and `logs`. Aborting the signal stops the stream. */
export async function showLogs(
  context: CommandContext,
  signal = new AbortController().signal,
): Promise<undefined> {
  if (context.flags.isOn('access'))
    return (await import('./access-log.ts')).showAccessLog(context, signal)
  const [name = ''] = context.args
  const isOfService = context.path === 'agent service logs'
  const named = await resolveName(context, name, {
    isChange: false,
    ...(isOfService && { kind: 'service' }),
  })
  const taskId = named?.type === 'container' ? named.labels[taskIdLabel] : undefined
  const target = taskId ? await resolveName(context, taskId, { isChange: false }) : named
  if (target?.type === 'slot') await checkOneNode(context.api, target, target.tasks)
  if (target?.type === 'own') {
    await (await import('./own-logs.ts')).showOwnLogs(context, target.tasks, signal)
  } else if (target?.type === 'container' && !isOfService) {
    const { copyContainerLogs } = await import('../containers/containers.ts')
    await copyContainerLogs(context, target.id, signal)
  } else await copyLogs(context, sourceOf(name, target), signal)
  return undefined
}

async function copyLogs(
  context: CommandContext,
  source: LogSource,
  signal: AbortSignal,
): Promise<undefined> {
  const { api, flags, io } = context
  const isRaw = flags.isOn('raw')
  if (source.isTty && !isRaw) throw exitError('tty service logs only supported with --raw', 1)
  const since = flags.text('since')
  const answer = await api.stream('GET', `${source.path}/logs`, {
    signal,
    query: {
      details: flags.isOn('details') || !isRaw ? '1' : undefined,
      follow: flags.isOn('follow') ? '1' : undefined,
      since: since === '' ? undefined : parseTimestamp(since, io.now()),
      node: source.nodeId,
      stderr: '1',
      stdout: '1',
      tail: flags.text('tail'),
      timestamps: flags.isOn('timestamps') ? '1' : undefined,
    },
  })
  if (source.isTty) {
    await copyBytes(answer.body, io.stdout)
    return undefined
  }
  const names = nameResolver(api, { isResolving: !flags.isOn('no-resolve') })
  const prefix = taskPrefix({ context, names, width: source.slotWidth })
  // The last line of a task may lack a newline. The next line must still start with its prefix.
  const unfinished = new Set<CliOutput>()
  for await (const frame of readFrames(answer.body)) {
    const output = frame.isError ? io.stderr : io.stdout
    if (isRaw) output.writeVerbatim(frame.bytes)
    else {
      if (unfinished.delete(output)) output.write('\n')
      await writeLogLine(output, { context, line: frame.bytes, prefix })
      if (frame.bytes.at(-1) !== newline) unfinished.add(output)
    }
    await output.drained()
  }
  return undefined
}

interface LogSource {
  readonly path: string
  readonly nodeId?: string | undefined
  readonly isTty: boolean
  /**
   * The number of digits in the highest replica number. The prefixes of log lines are padded to fit
   * this many digits.
   */
  readonly slotWidth: number
}

function sourceOf(name: string, target: Target | undefined): LogSource {
  // After a fallback, the cause is in the log of an earlier task of the box.
  if (
    target?.type === 'slot' &&
    target.tasks[0] &&
    isOnEachNode(target.service.Spec?.Labels ?? {})
  ) {
    const { service } = target
    return {
      ...sourceOf(name, { type: 'service', service, name: service.ID }),
      nodeId: target.tasks[0].NodeID,
    }
  }
  if (target?.type === 'service') {
    const { Spec } = target.service
    const replicas = Spec?.Mode?.Replicated?.Replicas
    return {
      path: `/services/${encodeURIComponent(target.name)}`,
      isTty: Spec?.TaskTemplate?.ContainerSpec?.TTY === true,
      slotWidth: replicas === undefined ? 1 : String(replicas).length,
    }
  }
  const task =
    target?.type === 'task'
      ? target.task
      : newestOfSlot(target?.type === 'slot' ? target.tasks : [])
  if (task === undefined) throw exitError(`no such task or service: ${name}`, 1)
  return {
    path: `/tasks/${task.ID}`,
    isTty: task.Spec?.ContainerSpec?.TTY === true,
    slotWidth: String(task.Slot ?? 0).length,
  }
}

/**
 * Returns the live task of a replica such as "web.1". While the next task is not yet starting, the
 * logs of its predecessor are the ones that explain what happened.
 */
function newestOfSlot(tasks: readonly TaskJson[]): TaskJson | undefined {
  const hasRun = ({ Status }: TaskJson): boolean =>
    Status?.ContainerStatus !== undefined ||
    Status?.State === 'failed' ||
    Status?.State === 'complete'
  return tasks.find(isLive) ?? tasks.find(hasRun) ?? tasks[0]
}

type TaskPrefix = (from: {
  readonly node: string
  readonly service: string
  readonly task: string
}) => Promise<string>

function taskPrefix(how: {
  readonly context: CommandContext
  readonly names: NameResolver
  readonly width: number
}): TaskPrefix {
  const { flags, api } = how.context
  const cache = new Map<string, string>()
  return async ({ node, service, task }) => {
    const known = cache.get(task)
    if (known !== undefined) return known
    const nodeName = await how.names.node(node)
    const serviceName = await how.names.service(service)
    const { Slot: slot = 0, ID: id } = await api.get<TaskJson>(`/tasks/${task}`)
    const shownId = flags.isOn('no-trunc') ? id : truncateId(id)
    const name = `${serviceName}.${slot}${flags.isOn('no-task-ids') ? '' : `.${shownId}`}`
    const padding = ' '.repeat(Math.max(0, how.width - String(slot).length))
    const text = sanitizeText(`${name}@${nodeName}${padding}`)
    cache.set(task, text)
    return text
  }
}

async function writeLogLine(
  output: CliOutput,
  entry: {
    readonly context: CommandContext
    readonly line: Uint8Array
    readonly prefix: TaskPrefix
  },
): Promise<void> {
  const { flags } = entry.context
  // A log line can contain invalid UTF-8. Decoding as latin1 maps each byte to one character, so
  // the bytes are preserved.
  const line = Buffer.from(entry.line).toString('latin1')
  const hasTime = flags.isOn('timestamps')
  const stamped = hasTime ? cut(line, ' ') : { before: '', after: line, isCut: true }
  const { before: context, after: text, isCut } = cut(stamped.after, ' ')
  if (!stamped.isCut || !isCut) {
    throw new CodedError('damaged-data', `invalid context in log message: ${line}`)
  }
  const { from, details } = parseContext(context)
  const prefix = Buffer.from(`${await entry.prefix(from)}    | `).toString('latin1')
  const time = hasTime ? `${stamped.before} ` : ''
  const shownDetails = flags.isOn('details') ? `${details.join(',')} ` : ''
  output.writeVerbatim(Buffer.from(`${time}${prefix}${shownDetails}${text}`, 'latin1'))
}

const contextKeys = {
  node: 'com.docker.swarm.node.id',
  service: 'com.docker.swarm.service.id',
  task: 'com.docker.swarm.task.id',
} as const

/**
 * Parses the prefix of a log line into the node, service and task IDs and a sorted list of the
 * other details.
 */
export function parseContext(text: string): {
  readonly from: Record<keyof typeof contextKeys, string>
  readonly details: readonly string[]
} {
  const pairs = new Map(
    text.split(',').map((pair) => {
      const { before, after } = cut(pair, '=')
      return [decodeDetail(before), decodeDetail(after)]
    }),
  )
  const take = (kind: keyof typeof contextKeys): string => {
    const id = pairs.get(contextKeys[kind])
    if (id === undefined) {
      throw new CodedError('damaged-data', `missing ${kind} id in details: ${text}`)
    }
    pairs.delete(contextKeys[kind])
    return id
  }
  const from = { node: take('node'), service: take('service'), task: take('task') }
  const details = [...pairs].map(([key, value]) => `${key}=${value}`)
  return { from, details: details.toSorted(compareText) }
}

function decodeDetail(text: string): string {
  try {
    return decodeURIComponent(text.replaceAll('+', ' '))
  } catch {
    return text
  }
}
