// Converts the log of a service into lines for the web UI, each with a timestamp, a task name and a
// node name.
//
//   Input from the agent:   2026-11-12T03:12:40.123456789Z com.docker.swarm.node.id=..,..task.id=.. text

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { FrameDecoder, type LogFrame } from '../../base/log-frames.ts'
import { type ApiClient, formatFilters, type Query } from '../../cli/api.ts'
import type { NodeJson, ServiceJson, TaskJson } from '../../cli/api-json.ts'
import { nameResolver } from '../../cli/tasks/task-list.ts'
import {
  fewNodesMax,
  type LogLine,
  logLineCharactersMax,
  logLinesMax,
} from '../browser/protocol.ts'

/**
 * The maximum number of cached task names. A limit is needed because a service in a crash loop
 * keeps creating tasks.
 */
const namesMax = 4_096

/**
 * The maximum number of bytes read from a log entry: space for the timestamp and IDs, plus four
 * bytes for each character.
 */
const entryBytesMax = 4_096 + 4 * logLineCharactersMax

const entryPattern = /^(\d{4}-\S+) \S*com\.docker\.swarm\.task\.id=(\w+)\S* /

export interface LogRequest {
  readonly name: string
  /** Limits the log to one task of the service. */
  readonly taskId?: string | undefined
  /** Limits the log to the tasks on the node with this name or ID. */
  readonly node?: string | undefined
  /** Docker's parameters `follow`, `tail`, `since` and `until`. */
  readonly query: Query
  readonly signal: AbortSignal
}

export interface LogBatch {
  readonly type: 'log'
  readonly lines: readonly LogLine[]
}

/**
 * Opens the log of a service, and resolves when the agent has responded. Throws `not-found` if the
 * service does not exist. The result throws `engine` at its end if a node's lines are missing.
 */
export async function openLog(
  api: ApiClient,
  { name, taskId, node, query: asked, signal }: LogRequest,
): Promise<AsyncIterable<LogBatch>> {
  const service = await api.get<ServiceJson>(`/services/${encodeURIComponent(name)}`, { signal })
  const nodeId = node && (await api.get<NodeJson>(`/nodes/${node}`, { signal })).ID
  const filters = formatFilters({ service: [service.ID] })
  const tasks =
    taskId || node
      ? []
      : await api.get<readonly TaskJson[]>('/tasks', { query: { filters }, signal })
  const nodeCount = new Set(tasks.map(({ NodeID }) => NodeID)).size
  const isWidespread = nodeCount > fewNodesMax
  const nodes = isWidespread ? await api.get<readonly NodeJson[]>('/nodes', { signal }) : []
  // `tail` applies to each task, and all lines of a followed log reach the browser.
  const share = isWidespread &&
    asked['follow'] !== undefined && { tail: String(Math.ceil(logLinesMax / nodeCount)) }
  const query = {
    ...asked,
    ...share,
    node: nodeId,
    stdout: '1',
    stderr: '1',
    timestamps: '1',
    details: '1',
  }
  const owner = taskId === undefined ? `/services/${service.ID}` : `/tasks/${taskId}`
  const { body } = await api.stream('GET', `${owner}/logs`, { query, signal })
  const isTerminal = service.Spec?.TaskTemplate?.ContainerSpec?.TTY === true
  const writerOf = writerNames(api, service.Spec?.Name ?? name, { tasks, nodes })
  return linesOf(body, { cut: isTerminal ? terminalEntries() : framedEntries(), writerOf, nodeId })
}

type Writer = Pick<LogLine, 'task' | 'node'>
/** Takes the next chunk of a log stream, and returns the log entries that are now complete. */
type Cut = (chunk: Uint8Array) => Iterable<LogFrame>

async function* linesOf(
  body: AsyncIterable<Uint8Array>,
  {
    cut,
    writerOf,
    nodeId,
  }: {
    readonly cut: Cut
    readonly nodeId: string | undefined
    readonly writerOf: (taskId: string) => Promise<Writer>
  },
): AsyncGenerator<LogBatch> {
  for await (const chunk of body) {
    const lines: LogLine[] = []
    for (const { stream, bytes } of cut(chunk)) {
      const length = Math.min(bytes.length, entryBytesMax)
      const entry = Buffer.from(bytes.buffer, bytes.byteOffset, length).toString()
      if (stream === 'system') {
        if (lines.length > 0) yield { type: 'log', lines }
        throw new CodedError('engine', entry.trim())
      }
      const [head, time = '', taskId = ''] = entryPattern.exec(entry) ?? []
      if (head === undefined) continue
      // An older manager ignores the parameter `node`.
      if (nodeId && !head.includes(`node.id=${nodeId},`)) continue
      const { task, node } = await writerOf(taskId)
      const line = { atMs: Date.parse(time), task, node, text: textOf(entry.slice(head.length)) }
      lines.push(stream === 'stderr' ? { ...line, isStderr: true } : line)
    }
    if (lines.length > 0) yield { type: 'log', lines }
  }
}

function textOf(written: string): string {
  const text = written.replace(/\r?\n$/, '')
  if (text.length <= logLineCharactersMax) return text
  return `${text.slice(0, logLineCharactersMax - 1).toWellFormed()}…`
}

function framedEntries(): Cut {
  const decoder = new FrameDecoder()
  return (chunk) => decoder.push(chunk)
}

/**
 * Splits the log of a service with a TTY into entries at each newline. Unlike other logs, such a
 * log has no frame headers that separate the entries.
 */
function terminalEntries(): Cut {
  let begun = Buffer.alloc(0)
  return function* (chunk) {
    let rest = Buffer.concat([begun, chunk])
    for (let end = rest.indexOf('\n'); end >= 0; end = rest.indexOf('\n')) {
      yield { stream: 'stdout', bytes: rest.subarray(0, end + 1) }
      rest = rest.subarray(end + 1)
    }
    begun = rest.subarray(0, entryBytesMax)
  }
}

/** Requests only the tasks and nodes that are not in `listed`. */
function writerNames(
  api: ApiClient,
  service: string,
  listed: { readonly tasks: readonly TaskJson[]; readonly nodes: readonly NodeJson[] },
): (taskId: string) => Promise<Writer> {
  const nodes = nameResolver(api, { isResolving: true })
  const tasks = new Map(listed.tasks.map(({ ID, Slot, NodeID }) => [ID, { Slot, NodeID }]))
  const names = new Map(
    listed.nodes.map(({ ID, Spec, Description }) => [ID, Spec?.Name || Description?.Hostname]),
  )
  const known = new Map<string, Writer>()
  const find = async (taskId: string): Promise<Writer> => {
    try {
      const { Slot = 0, NodeID = '' } =
        tasks.get(taskId) ?? (await api.get<TaskJson>(`/tasks/${taskId}`))
      return {
        task: Slot === 0 ? service : `${service}.${Slot}`,
        node: names.get(NodeID) ?? (await nodes.node(NodeID)),
      }
    } catch (error) {
      // The task may no longer exist, because its last log lines can arrive after it has been
      // removed.
      if (hasCode(error, 'not-found')) return { task: service, node: '' }
      throw error
    }
  }
  return async (taskId) => {
    const writer = known.get(taskId) ?? (await find(taskId))
    if (known.size >= namesMax) known.clear()
    known.set(taskId, writer)
    return writer
  }
}
