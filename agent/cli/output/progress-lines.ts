// Draws progress lines, each of which has an ID. On a terminal, the line for an ID is rewritten in
// place. The cursor moves up, the line is erased and written again, and the cursor moves back down.
// If the output is not a terminal, a line is printed again whenever it changes, and lines with a
// progress bar are omitted. A long line is wrapped instead of truncated, because it usually
// explains why a task is pending or failing.
//
//   ESC[3A ESC[2K \r 1/3: running   [=====>     ] \r ESC[3B

import type { CliOutput } from '../cli-io.ts'
import { displayWidth } from './table.ts'
import { asLines, type Styled, styled } from './terminal-text.ts'

/**
 * An update to one progress line. A `message` is printed once, below the existing lines. After a
 * message, the lines above it are no longer updated.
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
/** The width that is assumed if the terminal reports no width, or a width below `columnsMin`. */
const columnsDefault = 80
const columnsMin = 20

/** A progress line as it appears on a terminal, wrapped into one or more rows. */
interface DrawnLine {
  readonly id: string
  readonly rows: readonly string[]
}

/** Creates a progress writer. A quiet writer writes nothing. */
export function progressWriter(output: CliOutput, options: { isQuiet: boolean }): ProgressWriter {
  if (options.isQuiet) return () => {}
  let lines: readonly DrawnLine[] = []
  const printed = new Map<string, string>()
  return (progress) => {
    if (progress.message !== undefined) {
      lines = []
      output.write(`${progress.id === '' ? '' : `${progress.id}: `}${progress.message}\n`)
      return
    }
    const text = `${progress.id}: ${progress.action ?? ''}`
    if (output.isTty) {
      const bar = formatBar(progress, output.columns ?? 200)
      const rows = wrapLine(`${text} ${bar}`, output.columns)
      lines = drawLine(output, lines, { id: progress.id, rows })
    } else if ((progress.current ?? 0) <= 0 && (progress.total ?? 0) <= 0) {
      if (printed.get(progress.id) === text) return
      printed.set(progress.id, text)
      output.write(asLines([text]))
    }
  }
}

/** Draws a line in place of the line with the same ID, and returns the lines now on the terminal. */
function drawLine(
  output: CliOutput,
  lines: readonly DrawnLine[],
  line: DrawnLine,
): readonly DrawnLine[] {
  const at = lines.findLastIndex(({ id }) => id === line.id)
  const old = lines[at]
  const up = lines.slice(at).flatMap(({ rows }) => rows).length
  // The cursor cannot reach a line that has scrolled off the screen, so that line is printed again
  // at the bottom.
  if (old === undefined || up >= (output.rows || Number.POSITIVE_INFINITY)) {
    if (old?.rows.join('\n') === line.rows.join('\n')) return lines
    output.write(styled`${line.rows.map((row) => styled`\n${rewriteRow(row, 1)}`)}`)
    return [...lines, line]
  }
  const next = lines.with(at, line)
  if (old.rows.length === line.rows.length) {
    output.write(styled`${line.rows.map((row, index) => rewriteRow(row, up - index))}`)
  } else {
    // The line now takes more or fewer terminal rows, so all lines below it must be redrawn too.
    const rest = next.slice(at).flatMap(({ rows }) => rows)
    output.write(styled`\x1b[${up}A\r\x1b[J${asLines(rest)}`)
  }
  return next
}

/** Returns the escape sequences that replace the row `up` rows above the cursor. */
function rewriteRow(text: string, up: number): Styled {
  return styled`\x1b[${up}A\x1b[2K\r${text}\r\x1b[${up}B`
}

/**
 * Splits a line into rows that fit the terminal, at spaces where possible. The terminal must not
 * wrap lines itself, because cursor movements are computed from the number of rows that this
 * function returns.
 */
function wrapLine(text: string, columns = 0): readonly string[] {
  const widthMax = (columns < columnsMin ? columnsDefault : columns) - 1
  const rows: string[] = []
  let row = ''
  for (const character of text) {
    if (displayWidth(row + character) <= widthMax) row += character
    else if (character !== ' ') {
      const lastWord = row.length - row.lastIndexOf(' ') - 1
      const end = lastWord < widthMax / 2 ? row.length - lastWord : row.length
      rows.push(row.slice(0, end))
      row = `  ${row.slice(end)}${character}`
    } else {
      rows.push(row)
      row = '  '
    }
  }
  return row.trim() === '' && rows.length > 0 ? rows : [...rows, row]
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
