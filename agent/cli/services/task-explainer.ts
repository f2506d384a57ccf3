// Explains why a task fails or waits, and quotes the end of its log.
//
//   shop_web.1 has failed: non-zero exit (1)
//     | FATAL: DATABASE_URL is not set

import { sanitizeText } from '../../../core/base/text.ts'
import { withoutTaskPrefix } from '../../../core/object/task-failure.ts'
import { formatWait, isFailedStart } from '../../../core/status/task-messages.ts'
import type { ApiClient } from '../api.ts'
import type { TaskJson } from '../api-json.ts'
import { messageOf } from '../command.ts'
import { readFrames } from '../containers/conversation.ts'
import { objectName } from '../object-names.ts'
import { fullError } from '../tasks/task-errors.ts'
import { isFailure } from './obstacles.ts'

/** Explains a task, unless another task of the service was explained with the same reason. */
export type TaskExplainer = (service: string, task: TaskJson, isGlobal?: boolean) => Promise<void>

const logLinesMax = 10
const lineCharactersMax = 500
/** A thousand services that fail together must not cause a thousand requests for logs. */
const logsMax = 20
/** The task's node may be down, so the request for its log has a time limit. */
const logMsMax = 5000

export function taskExplainer(api: ApiClient, print: (text: string) => void): TaskExplainer {
  const explained = new Set<string>()
  let logCount = 0
  return async (service, task, isGlobal = false) => {
    const key = `${service} ${describeTask('', { ...task, Slot: 0 })}`
    if (explained.has(key)) return
    explained.add(key)
    const lines = hasRun(task) && logCount++ < logsMax ? await quoteLog(api, task) : []
    const isPerNode = isGlobal && task.NodeID
    const name = isPerNode
      ? `${service} on ${await objectName(api, 'node', task.NodeID ?? '')}`
      : service
    print([describeTask(name, task), ...lines].join('\n'))
  }
}

/** Returns a text such as "web.1 has failed: non-zero exit (1)". */
export function describeTask(service: string, task: TaskJson): string {
  const name = task.Slot ? `${service}.${task.Slot}` : service
  const error = withoutTaskPrefix(fullError(task))
  if (task.Status?.State === 'complete') {
    return `${name} has failed: its program exited with code 0, but is expected to keep running`
  }
  if (isFailure(task)) return `${name} has failed: ${error}`
  return `${name} ${hasRun(task) ? `is not ready: ${error}` : formatWait(error)}`
}

/** Reports whether the task's program was started, so that it may have written a log. */
export function hasRun({ Status }: TaskJson): boolean {
  const { State: state = '', Err: error, ContainerStatus: container } = Status ?? {}
  const isStarted = ['starting', 'running', 'complete', 'failed'].includes(state)
  return isStarted && !isFailedStart({ state, error, container })
}

async function quoteLog(api: ApiClient, task: TaskJson): Promise<readonly string[]> {
  const chunks: Uint8Array[] = []
  const signal = AbortSignal.timeout(logMsMax)
  try {
    const query = { stdout: '1', stderr: '1', tail: String(logLinesMax) }
    const { body } = await api.stream('GET', `/tasks/${task.ID}/logs`, { query, signal })
    if (task.Spec?.ContainerSpec?.TTY === true) for await (const bytes of body) chunks.push(bytes)
    else for await (const { bytes } of readFrames(body)) chunks.push(bytes)
  } catch (error) {
    const reason = signal.aborted ? 'its node does not respond' : messageOf(error)
    return [`  The log of the task cannot be shown: ${inert(reason)}`]
  }
  const lines = Buffer.concat(chunks).toString().split('\n').map(inert)
  return lines.flatMap((line) => (line === '' ? [] : `  | ${line}`)).slice(-logLinesMax)
}

/** Removes colours, and replaces the other characters that a terminal would interpret. */
function inert(line: string): string {
  return sanitizeText(line.replace(/\p{Cc}\[[\d;]*m/gu, ''), lineCharactersMax).trimEnd()
}
