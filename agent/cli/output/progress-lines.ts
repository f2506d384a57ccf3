// Draws progress lines. On a terminal, each ID has its own line, which is rewritten in place: the
// cursor moves up, erases the line, writes the new text and moves back down. On other outputs, a
// line is printed again whenever it changes, and lines with a progress bar are omitted.
//
//   ESC[3A ESC[2K \r 1/3: running   [=====>     ] \r ESC[3B

import type { CliOutput } from '../cli-io.ts'

/**
 * An update to one progress line. A `message` is printed once below the existing lines, which are
 * then no longer updated.
 */
export interface ProgressLine {
  readonly id: string
  readonly action?: string
  readonly current?: number
  readonly total?: number
  /** The unit of `current` and `total`. The counts are shown only if a unit is given. */
  readonly units?: string
  readonly message?: string
}

/** Writes progress updates to an output, and remembers which line belongs to each ID. */
export type ProgressWriter = (progress: ProgressLine) => void

/** Progress bars are drawn only on terminals that are wider than this. */
const barColumnsMin = 110
const barWidth = 50
/** The width that is assumed if the terminal's width is unknown or implausibly small. */
const columnsMin = 80

/** Creates a progress writer. A quiet writer writes nothing. */
export function progressWriter(output: CliOutput, options: { isQuiet: boolean }): ProgressWriter {
  if (options.isQuiet) return () => {}
  let lines: readonly string[] = []
  const printed = new Map<string, string>()
  return (progress) => {
    if (progress.message !== undefined) {
      lines = []
      output.write(`${progress.id === '' ? '' : `${progress.id}: `}${progress.message}\n`)
      return
    }
    const isNew = !lines.includes(progress.id)
    if (isNew) lines = [...lines, progress.id]
    if (output.isTty) {
      const up = lines.length - lines.indexOf(progress.id)
      const bar = formatBar(progress, output.columns ?? 200)
      const text = fitLine(`${progress.id}: ${progress.action ?? ''} ${bar}`, output.columns)
      output.write(`${isNew ? '\n' : ''}\x1b[${up}A\x1b[2K\r${text}\r\x1b[${up}B`)
    } else if ((progress.current ?? 0) <= 0 && (progress.total ?? 0) <= 0) {
      const text = `${progress.id}: ${progress.action ?? ''}`
      if (printed.get(progress.id) === text) return
      printed.set(progress.id, text)
      output.write(`${text}\n`)
    }
  }
}

/**
 * Truncates a line to the terminal's width, because a line that wraps would shift all other lines.
 */
function fitLine(text: string, columns = columnsMin): string {
  const most = Math.max(columns, columnsMin) - 1
  return text.length > most ? `${text.slice(0, most - 1)}…` : text
}

/**
 * Tells the user after Ctrl-C that the operation continues, and which command shows its progress.
 */
export function writeContinuing(write: ProgressWriter, command: string): void {
  write({ id: '', message: 'Operation continuing in background.' })
  write({ id: '', message: `Use \`${command}\` to check progress.` })
}

function formatBar(progress: ProgressLine, columns: number): string {
  const { current = 0, total = 0, units } = progress
  if (current <= 0 && total <= 0) return ''
  if (total <= 0) return units === undefined ? '' : `${current} ${units}`
  const filled = Math.min(Math.trunc(Math.trunc((current / total) * 100) / 2), barWidth)
  const bar = `[${'='.repeat(filled)}>${' '.repeat(barWidth - filled)}] `
  const counts =
    units === undefined
      ? ''
      : current > total
        ? `${current} ${units}`
        : `${current}/${total} ${units}`
  return (columns > barColumnsMin ? bar : '') + counts
}
