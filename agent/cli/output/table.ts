// Aligns columns of text in the same way as Go's text/tabwriter, which Docker uses for its tables.
// A tab terminates each cell, so the text after the last tab of a line is not part of a column. The
// width of a column is computed over consecutive lines that all have a cell in that column. After a
// line without such a cell, the width is computed again for the following lines.
//
//     ID \t NAME \t PORTS        ->  ID        NAME      PORTS
//     k1 \t web  \t                  k1        web

/**
 * The layout of a table: the minimum column width and the padding between columns. The width
 * includes the padding.
 */
export interface TableShape {
  readonly widthMin: number
  readonly padding: number
}

/** The column layout of Docker's lists. */
export const listShape: TableShape = { widthMin: 10, padding: 3 }
/** The column layout of the `version` command. */
export const versionShape: TableShape = { widthMin: 20, padding: 1 }

/**
 * Replaces tabs with spaces so that the columns align. Lines are separated by \n. `widest` holds the
 * widths of the earlier parts of the table, and is updated.
 */
export function alignColumns(text: string, shape: TableShape, widest?: number[]): string {
  const lines = text.split('\n').map((line) => line.split('\t'))
  const output: string[] = []
  alignBlock({ lines, shape, output, widths: [], widest }, 0, lines.length)
  return output.join('\n')
}

interface Work {
  readonly lines: readonly (readonly string[])[]
  readonly shape: TableShape
  readonly output: string[]
  readonly widths: readonly number[]
  readonly widest: number[] | undefined
}

function alignBlock(work: Work, from: number, to: number): void {
  const column = work.widths.length
  const hasCell = (at: number): boolean => column < (work.lines[at] ?? []).length - 1
  let written = from
  let at = from
  while (at < to) {
    if (!hasCell(at)) {
      at++
      continue
    }
    writeLines(work, written, at)
    const start = at
    let width = work.widest?.[column] ?? work.shape.widthMin
    for (; at < to && hasCell(at); at++) {
      width = Math.max(width, displayWidth(work.lines[at]?.[column] ?? '') + work.shape.padding)
    }
    if (work.widest) work.widest[column] = width
    alignBlock({ ...work, widths: [...work.widths, width] }, start, at)
    written = at
  }
  writeLines(work, written, to)
}

function writeLines(work: Work, from: number, to: number): void {
  for (const line of work.lines.slice(from, to)) {
    let text = ''
    line.forEach((cell, column) => {
      const width = column < line.length - 1 ? (work.widths[column] ?? 0) : 0
      text += cell + ' '.repeat(Math.max(0, width - displayWidth(cell)))
    })
    work.output.push(text)
  }
}

const wide =
  /[\u1100-\u115f\u2e80-\u303e\u3041-\u33ff\u3400-\u4dbf\u4e00-\u9fff\ua000-\ua4cf\uac00-\ud7a3\uf900-\ufaff\ufe30-\ufe6f\uff00-\uff60\uffe0-\uffe6]/u

/**
 * Returns the number of terminal columns that a text occupies. East Asian wide characters occupy
 * two columns.
 */
export function displayWidth(text: string): number {
  let width = 0
  for (const character of text) width += character >= '\u1100' && wide.test(character) ? 2 : 1
  return width
}

/** Truncates a text to `widthMax` columns. A truncated text ends with an ellipsis. */
export function ellipsis(text: string, widthMax: number): string {
  if (displayWidth(text) <= widthMax) return text
  let [kept, width] = ['', 0]
  for (const character of text) {
    width += displayWidth(character)
    if (width > widthMax - 1) break
    kept += character
  }
  return `${kept}…`
}

/** Returns the first twelve characters of an ID, without a prefix such as "sha256:". */
export function truncateId(id: string): string {
  return id.replace(/^.*:/, '').slice(0, 12)
}
