// Narrows a default table that is wider than its terminal. The steps that lose the least come first,
// and the columns keep their order. IDs and the names that users have chosen are never shortened.

import { alignColumns, displayWidth, ellipsis, listShape, type TableShape } from './table.ts'
import { usualWidth, wrapLine } from './wrap.ts'

/** The first row holds the headings. */
type Cells = readonly (readonly string[])[]

const narrowShape: TableShape = { widthMin: 0, padding: 2 }
const cellWidthMin = 12

/** The texts of these columns move below their rows. */
const sentenceHeadings = ['ERROR', 'MESSAGE']
const ageHeadings = ['CREATED', 'UPDATED', 'CURRENT STATE', 'STATUS']
/** These columns are cut off, whereas all others continue on the next line. */
const cutters: ReadonlyMap<string, (text: string, width: number) => string> = new Map([
  ['COMMAND', ellipsis],
  ['IMAGE', keepEnd],
  ['ORIGIN', keepEnd],
  ['SOURCE', keepEnd],
])

/** Aligns lines of tab-separated cells within `width` columns, or else as narrowly as is legible. */
export function fitTable(text: string, width: number): string {
  const fits = (table: string): boolean => widthOf(table.split('\n')) <= width
  const whole = alignColumns(text, listShape)
  if (fits(whole)) return whole
  const cells = text
    .slice(0, -1)
    .split('\n')
    .map((line) => line.split('\t'))
  const short = abbreviate(cells)
  const tight = [cells, short].map((each) => `${align(each).join('\n')}\n`).find(fits)
  if (tight !== undefined) return tight

  const column = short[0]?.findIndex((heading) => sentenceHeadings.includes(heading)) ?? -1
  const rest = short.map((row) => row.filter((_, at) => at !== column))
  const widths = shareWidth(rest, width)
  if (totalOf(widths) > width && width < usualWidth) return fitTable(text, usualWidth)
  const blocks = rest.map((row) => foldRow(row, rest[0] ?? [], widths))
  const lines = align(blocks.flat()).values()
  const output = blocks.flatMap((block, at) => {
    const sentence = at > 0 && short[at]?.[column]
    return [
      ...block.map(() => lines.next().value),
      ...(sentence ? wrapLine(`  ${short[0]?.[column]}: ${sentence}`, width) : []),
    ]
  })
  return `${output.join('\n')}\n`
}

/** Turns "9 seconds" into "9s", and "about an hour" into "1h". */
export function abbreviateAges(text: string): string {
  return text
    .replace(/\b(less than a|about an?) (?=second|minute|hour)/gi, '1 ')
    .replace(/(\d) (second|minute|hour|day|week)s?\b/g, (_, digit, unit) => `${digit}${unit[0]}`)
}

/** Abbreviates ages, and the IDs with which the names of tasks and their containers end. */
function abbreviate(cells: Cells): Cells {
  return cells.map((row) =>
    row.map((cell, at) => {
      const heading = cells[0]?.[at] ?? ''
      if (ageHeadings.includes(heading)) return abbreviateAges(cell)
      return /^NAMES?$/.test(heading)
        ? cell.replace(/(\.[a-z0-9]{3})[a-z0-9]{22}(\.[a-z0-9]{25})?$/, '$1…')
        : cell
    }),
  )
}

/** Returns the width of each column. The widest column that can still shrink gives way first. */
function shareWidth(cells: Cells, width: number): readonly number[] {
  const columns = (cells[0] ?? []).map((heading, at) => {
    const texts = cells.map((row) => row[at] ?? '')
    const words =
      heading === 'NAME'
        ? texts
        : cutters.has(heading)
          ? []
          : texts.flatMap((text) => foldCell(text, 0))
    return { size: widthOf(texts), sizeMin: Math.max(cellWidthMin, widthOf([heading, ...words])) }
  })
  for (let excess = totalOf(columns.map(({ size }) => size)) - width; excess > 0; excess--) {
    const [widest] = columns
      .filter(({ size, sizeMin }) => size > sizeMin)
      .sort((a, b) => b.size - a.size)
    if (widest === undefined) break
    widest.size--
  }
  return columns.map(({ size }) => size)
}

/** Returns the lines of one row. */
function foldRow(
  row: readonly string[],
  headings: readonly string[],
  widths: readonly number[],
): Cells {
  const folded = widths.map((width, at) => {
    const [cell, cut] = [row[at] ?? '', cutters.get(headings[at] ?? '')]
    return cut === undefined ? foldCell(cell, width) : [cut(cell, width)]
  })
  const length = Math.max(...folded.map((lines) => lines.length))
  return Array.from({ length }, (_, at) => folded.map((lines) => lines[at] ?? ''))
}

function foldCell(text: string, width: number): readonly string[] {
  return displayWidth(text) <= width ? [text] : wrapLine(text.replace(/,(?=\S)/g, ', '), width, 0)
}

/** Cuts off the start of a text whose end says more, such as an image's name and tag. */
function keepEnd(text: string, width: number): string {
  const reverse = (each: string): string => [...each].reverse().join('')
  return reverse(ellipsis(reverse(text), width))
}

function align(cells: Cells): readonly string[] {
  const text = cells.map((row) => row.join('\t')).join('\n')
  return alignColumns(text, narrowShape)
    .split('\n')
    .map((line) => line.trimEnd())
}

function widthOf(lines: readonly string[]): number {
  return lines.reduce((most, line) => Math.max(most, displayWidth(line)), 0)
}

function totalOf(widths: readonly number[]): number {
  return widths.reduce((sum, width) => sum + width + narrowShape.padding, -narrowShape.padding)
}
