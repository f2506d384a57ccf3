// Reads a period of a service's log, either for the screen or as a file to download.

import { formatTime } from '../../../core/base/time.ts'
import { fetchLines, whyFailed } from './client.ts'
import type { LogExcerpt } from './details.ts'
import { visibleText } from './foreign-text.ts'
import { type LogLine, type LogQuery, paths, type StreamLine } from './protocol.ts'
import type { Period } from './view.ts'

/** The browser holds a download in memory, so its size is limited. */
const downloadCharactersMax = 32e6
/** The approximate size of a line's time, task and node. */
const prefixCharacters = 60

/** The name of a service, and optionally one of its nodes. */
export interface LogSource {
  readonly name: string
  readonly only?: string | undefined
}

/** Never rejects. The lines are sorted by time. */
export async function readPeriod(
  { name: service, only: node }: LogSource,
  { sinceMs, untilMs, skip, isWhole }: Omit<Period, 'choice'> & { readonly isWhole?: true },
  signal?: AbortSignal,
): Promise<LogExcerpt<LogLine>> {
  if ((sinceMs ?? 0) > (untilMs ?? Infinity))
    return { lines: [], problem: 'From is later than Until, so correct one of them' }
  const query: LogQuery = {
    service,
    ...(node && { node }),
    ...(sinceMs !== undefined && { since: String(Math.max(0, Math.floor(sinceMs))) }),
    ...(untilMs !== undefined && { until: String(Math.max(1, Math.floor(untilMs))) }),
    ...(skip !== undefined && { skip: String(skip) }),
    ...(isWhole && { all: 'true' }),
  }
  const stop = new AbortController()
  signal?.addEventListener('abort', () => stop.abort())
  const lines: LogLine[] = []
  let [characters, problem] = [0, '']
  try {
    const request = { query: { ...query }, signal: stop.signal }
    for await (const line of fetchLines<StreamLine>(paths.log, request)) {
      if (line.type === 'broken') problem = line.message
      for (const each of line.type === 'log' ? line.lines : []) {
        lines.push(each)
        characters += prefixCharacters + each.text.length
      }
      if (characters < downloadCharactersMax) continue
      problem = `the limit is ${downloadCharactersMax / 1e6} MB; choose a shorter time range`
      stop.abort()
      break
    }
  } catch (error) {
    problem = whyFailed(error)
  }
  return { lines: lines.sort((a, b) => a.atMs - b.atMs), ...(problem && { problem }) }
}

/** Saves the lines of a period as a file, and returns the reason why lines are missing, if any. */
export async function downloadLog(
  source: LogSource,
  period: Omit<Period, 'choice'>,
): Promise<string | undefined> {
  const { lines, problem } = await readPeriod(source, { ...period, isWhole: true })
  if (lines.length === 0) return problem ?? 'the time range has no lines'
  // Control characters are escaped, because the file may be printed in a terminal.
  const parts = lines.map(({ atMs, task, node, text }) =>
    visibleText(`${formatTime(atMs)} ${task}@${node} | ${text}\n`),
  )
  const href = URL.createObjectURL(new Blob(parts, { type: 'text/plain' }))
  Object.assign(document.createElement('a'), {
    href,
    download: `${source.name}${source.only ? `.${source.only}` : ''}.log`,
  }).click()
  setTimeout(() => URL.revokeObjectURL(href), 60_000)
  return problem
}
