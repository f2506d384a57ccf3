// Joins the fragments of long log lines. Both runtimes store a line in fragments of 16 KiB. Sent
// separately, each fragment would get its own timestamp and task name, and the lines of other tasks
// could come between the fragments.

import type { TaskLogEntry } from './backend.ts'

/** A shorter entry without a newline is the last output of a container, and nothing follows it. */
const fragmentBytes = 16 * 1024
/** A longer line is sent in several parts. */
export const joinedBytesMax = 1024 * 1024
/** The limit for all unfinished lines of one request. */
export const heldBytesMax = 8 * joinedBytesMax
const newline = 10

interface UnfinishedLine {
  readonly first: TaskLogEntry
  readonly parts: Uint8Array[]
  sizeBytes: number
}

/** Yields the log with one entry for each line. A joined line has the time of its first fragment. */
export async function* joinFragments(
  log: AsyncIterable<readonly TaskLogEntry[]>,
): AsyncIterable<readonly TaskLogEntry[]> {
  const held = new Map<string, UnfinishedLine>()
  let heldBytes = 0
  const take = (entry: TaskLogEntry): TaskLogEntry | undefined => {
    const { data } = entry
    const isContinued = data.length >= fragmentBytes && data.at(-1) !== newline
    if (!isContinued && held.size === 0) return entry
    const key = `${entry.taskId} ${entry.stream}`
    const line = held.get(key) ?? { first: entry, parts: [], sizeBytes: 0 }
    // The fragment is copied, because it may share its memory with a much larger chunk.
    line.parts.push(Buffer.from(data))
    line.sizeBytes += data.length
    heldBytes += data.length
    if (isContinued && line.sizeBytes < joinedBytesMax && heldBytes < heldBytesMax) {
      held.set(key, line)
      return undefined
    }
    held.delete(key)
    heldBytes -= line.sizeBytes
    return joined(line)
  }
  for await (const entries of log) yield entries.map(take).filter((entry) => entry !== undefined)
  if (held.size > 0) yield [...held.values()].map(joined)
}

function joined({ first, parts }: UnfinishedLine): TaskLogEntry {
  return { ...first, data: Buffer.concat(parts) }
}
