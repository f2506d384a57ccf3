// Implements `stack logs`, which merges the logs of a stack's services. Stored lines are merged by
// their time. With --follow, each line is printed when it arrives.

import { hasCode } from '../../../core/base/error.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import { isStopped } from '../../../core/spec/stopped.ts'
import type { NodeJson, TaskJson } from '../api-json.ts'
import { type CommandContext, messageOf } from '../command.ts'
import { readFrames } from '../containers/conversation.ts'
import { parseTimestamp } from '../flags/timestamp.ts'
import { writeWarning } from '../messages.ts'
import { checkConnected } from '../tasks/one-node.ts'
import { nameResolver } from '../tasks/task-list.ts'
import { parseContext } from '../tasks/task-logs.ts'
import { type StackMember, selectMembers } from './stack-members.ts'

interface LogLine {
  readonly member: StackMember
  /** The time in UTC with nine fractional digits, so that it can be compared as text. */
  readonly time: string
  /** The IDs of the node, the service and the task. */
  readonly details: string
  /** Each character is one byte, because a log need not be valid UTF-8. */
  readonly text: string
  readonly isError: boolean
}

type Lines = AsyncGenerator<LogLine, void>

export async function showStackLogs(context: CommandContext): Promise<undefined> {
  const { api, flags, io } = context
  const { stack, chosen } = await selectMembers(context)
  if (chosen.some(({ spec }) => isStopped(spec)))
    writeWarning(io, 'Stopped services have no logs, because their containers were removed.')
  const asked = flags.text('node')
  const node =
    asked === '' ? undefined : await api.get<NodeJson>(`/nodes/${encodeURIComponent(asked)}`)
  if (node !== undefined) checkConnected(node)
  const prefixOf = prefixes(context, stack, chosen)
  const write = async (line: LogLine): Promise<void> => {
    // An older manager sends the lines of all nodes.
    if (node !== undefined && parseContext(line.details).from.node !== node.ID) return
    const prefix = flags.isOn('no-log-prefix') ? '' : await prefixOf(line)
    const time = flags.isOn('timestamps') ? `${line.time} ` : ''
    const output = line.isError ? io.stderr : io.stdout
    output.writeVerbatim(Buffer.from(`${prefix}${time}${line.text}\n`, 'latin1'))
    await output.drained()
  }
  const streams = chosen.map((member) => readLines(context, member, node?.ID))
  if (!flags.isOn('follow')) for await (const line of mergeByTime(streams)) await write(line)
  else
    await Promise.all(
      streams.map(async (lines) => {
        for await (const line of lines) await write(line)
      }),
    )
  return undefined
}

async function* mergeByTime(streams: readonly Lines[]): Lines {
  const heads = new Map<Lines, LogLine>()
  const advance = async (stream: Lines): Promise<void> => {
    const { value } = await stream.next()
    if (value === undefined) heads.delete(stream)
    else heads.set(stream, value)
  }
  await Promise.all(streams.map(advance))
  while (heads.size > 0) {
    const [stream, line] = [...heads].reduce((a, b) => (b[1].time < a[1].time ? b : a))
    yield line
    await advance(stream)
  }
}

/** Matches the time and the details with which the manager begins each entry (agent/api/logs.ts). */
const entryHead = /(\d{4}-\d\d-\d\dT[\d:.]+Z) (\S*com\.docker\.swarm\.task\.id=\S+) /g

async function* readLines(
  { api, flags, io }: CommandContext,
  member: StackMember,
  nodeId: string | undefined,
): Lines {
  const { service, spec } = member
  const timeOf = (flag: string): string | undefined =>
    flags.text(flag) === '' ? undefined : parseTimestamp(flags.text(flag), io.now())
  const { body } = await api.stream('GET', `/services/${service.ID}/logs`, {
    query: {
      details: '1',
      follow: flags.isOn('follow') ? '1' : undefined,
      node: nodeId,
      since: timeOf('since'),
      until: timeOf('until'),
      stderr: '1',
      stdout: '1',
      tail: flags.text('tail'),
      timestamps: '1',
    },
  })
  let [time, details] = ['', '']
  try {
    const isTerminal = spec.task.container.tty === true
    for await (const { isError, raw } of isTerminal ? terminalLines(body) : framedLines(body)) {
      const [head] = raw.matchAll(entryHead)
      if (head?.index === 0) [, time = '', details = ''] = head
      // A line of a terminal can consist of several entries, and an entry of several lines.
      const text = isTerminal ? raw.replace(entryHead, '') : raw.slice(head?.[0].length)
      if (details !== '') yield { member, time, details, isError, text: text.replace(/\r?\n$/, '') }
    }
  } catch (error) {
    // One unreadable log, such as that of the driver "none", must not hide the others.
    if (!hasCode(error, 'engine')) throw error
    writeWarning(io, `The logs of service ${spec.name} are incomplete: ${messageOf(error)}`)
  }
}

type RawLines = AsyncGenerator<{ readonly isError: boolean; readonly raw: string }>

async function* framedLines(body: AsyncIterable<Uint8Array>): RawLines {
  for await (const { isError, bytes } of readFrames(body))
    yield { isError, raw: Buffer.from(bytes).toString('latin1') }
}

/** A program can draw on its terminal without ever ending a line. */
const lineBytesMax = 64 * 1024

async function* terminalLines(body: AsyncIterable<Uint8Array>): RawLines {
  let rest = ''
  for await (const bytes of body) {
    const lines = `${rest}${Buffer.from(bytes).toString('latin1')}`.split(/(?<=\n)/)
    const last = lines.at(-1) ?? ''
    rest = last.endsWith('\n') || last.length > lineBytesMax ? '' : (lines.pop() ?? '')
    for (const raw of lines) yield { isError: false, raw }
  }
  if (rest !== '') yield { isError: false, raw: rest }
}

/** Returns a function that formats a prefix such as "web.1 | ", or "exporter.n2 | " without a slot. */
function prefixes(
  { api }: CommandContext,
  stack: string,
  members: readonly StackMember[],
): (line: LogLine) => Promise<string> {
  const keyOf = ({ spec: { name } }: StackMember): string =>
    name.startsWith(`${stack}_`) ? name.slice(stack.length + 1) : name
  const names = nameResolver(api, { isResolving: true })
  const known = new Map<string, string>()
  let width = Math.max(...members.map((member) => keyOf(member).length + 2))
  return async ({ member, details }) => {
    let name = known.get(details)
    if (name === undefined) {
      const { node, task } = parseContext(details).from
      const found = await api.get<TaskJson>(`/tasks/${task}`).catch((error: unknown) => {
        if (!hasCode(error, 'not-found')) throw error
      })
      name = `${keyOf(member)}.${found?.Slot || (await names.node(node))}`
      known.set(details, name)
      width = Math.max(width, name.length)
    }
    return Buffer.from(`${sanitizeText(name).padEnd(width)} | `).toString('latin1')
  }
}
