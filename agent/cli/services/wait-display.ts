// Lays out the output of a wait. A single service shows its tasks, as in Docker. Several services
// get one line each below a summary, and very many get only the summary.

import type { CliIo } from '../cli-io.ts'
import { writeLine } from '../messages.ts'
import { type ProgressWriter, progressWriter } from '../output/progress-lines.ts'
import type { Watch } from './service-watch.ts'

export interface WaitDisplay {
  readonly write: ProgressWriter
  /** Returns the writer for the progress of one service. */
  readonly writerOf: (name: string) => ProgressWriter
  readonly summarize: (convergedCount: number) => void
  /** Writes the last line of a service if it has converged. */
  readonly conclude: (watch: Watch) => void
  /** Writes to standard error, even if the display is quiet. */
  readonly warn: (text: string) => void
}

const linesMax = 20
const summaryIds = ['overall progress', 'job progress', 'rollback']

export function waitDisplay(
  io: CliIo,
  { count, isQuiet }: { readonly count: number; readonly isQuiet: boolean },
): WaitDisplay {
  let writer = progressWriter(io.stdout, { isQuiet })
  const write: ProgressWriter = (line) => writer(line)
  return {
    write,
    writerOf: (name) => (line) => {
      const { id, action = '' } = line
      if (count === 1) write(line)
      else if (count <= linesMax && summaryIds.includes(id)) write({ id: name, action })
    },
    summarize: (convergedCount) => {
      const action = `${convergedCount} out of ${count} services are stable`
      if (count > 1) write({ id: 'overall progress', action })
    },
    conclude: ({ change, verdict }) => {
      if (verdict?.type !== 'converged' || verdict.line === undefined) return
      const { id, action = '', message = action } = verdict.line
      write(count === 1 ? verdict.line : { id: id || change.name, message })
    },
    warn: (text) => {
      writeLine(io.stderr, text)
      // The text has moved the cursor, so the progress continues on new lines below it.
      if (io.stdout.isTty) writer = progressWriter(io.stdout, { isQuiet })
    },
  }
}
