// Prints lists in Docker's formats: a table, JSON, the "raw" format, or a template from the user.

import { sanitizeFields } from '../../../core/base/text.ts'
import type { TemplateFunction } from '../../../core/template/functions.ts'
import { isStruct, makeStruct, type Struct } from '../../../core/template/go-print.ts'
import type { Template } from '../../../core/template/template-parse.ts'
import type { CliOutput } from '../cli-io.ts'
import { fitTable } from './fit-table.ts'
import { formatJson } from './json-text.ts'
import { alignColumns, listShape } from './table.ts'
import { compileTemplate, runTemplate, withTemplateError } from './template.ts'

/**
 * Describes one kind of list: the Go type name of its rows, its column headings and its default
 * formats.
 */
export interface ListForm {
  /** The name of the row's type, as shown in error messages about templates. */
  readonly typeName: string
  /** Maps each field name to its column heading. */
  readonly headings: Readonly<Record<string, string>>
  readonly table: string
  readonly raw?: { readonly full: string; readonly quiet: string }
}

/** One row of a list. `methods` holds the fields that take an argument, such as `.Label "x"`. */
export interface ListRow {
  readonly fields: Readonly<Record<string, unknown>>
  readonly methods?: Readonly<Record<string, (argument: string) => unknown>>
}

/** Returns the template that a list uses, based on its --format and --quiet flags. */
export function listFormat(form: ListForm, flags: { format: string; isQuiet: boolean }): string {
  const format = flags.format === '' ? 'table' : flags.format
  if (format === 'table') return flags.isQuiet ? '{{.ID}}' : form.table
  if (format === 'raw' && form.raw !== undefined) {
    return flags.isQuiet ? form.raw.quiet : form.raw.full
  }
  return format
}

/** Reports whether the format produces a table. */
export function isTableFormat(format: string): boolean {
  return format.startsWith('table')
}

interface List {
  readonly form: ListForm
  readonly format: string
  readonly rows: readonly ListRow[]
  readonly progress?: ListProgress
  /** True for --no-trunc, with which a table keeps its width on a terminal. */
  readonly isWhole?: boolean
}

/** The parts of a long table share this, so that it has one heading and its columns never narrow. */
export interface ListProgress {
  hasHeading: boolean
  readonly widths: number[]
}

/** Writes rows in the given format. Nothing is written if the template is invalid. */
export function writeList(output: CliOutput, list: List): void {
  output.writeVerbatim(formatList(list, output.columns))
}

/**
 * Formats rows. People read a table, so its cells lose their control characters,
 * and only the template can begin a row or a column. Programs read the other formats. Only the default
 * table is narrowed to the `columns` of a terminal, so scripts always get whole cells and rows.
 */
export function formatList(
  { form, format, rows, progress, isWhole }: List,
  columns?: number,
): string {
  const template = withTemplateError(() => compileTemplate(templateText(format)))
  const isTable = isTableFormat(format)
  const lines = (isTable ? rows.map(sanitizeRow) : rows)
    .map((row) => makeStruct(form.typeName, row.fields, row.methods))
    .map((row) => `${withTemplateError(() => runRow(template, row))}\n`)
  if (!isTable) return lines.join('')
  const heading = withTemplateError(() =>
    runTemplate(template, form.headings, { functions: headingFunctions }),
  )
  const start = progress?.hasHeading ? '' : `${heading}\n`
  if (progress) progress.hasHeading = true
  const isFitted = columns !== undefined && format === form.table && !isWhole && !progress
  if (isFitted) return fitTable(start + lines.join(''), columns)
  return alignColumns(start + lines.join(''), listShape, progress?.widths)
}

function sanitizeRow({ fields, methods = {} }: ListRow): ListRow {
  const sanitized = Object.entries(methods).map(([name, method]) => [
    name,
    (argument: string) => sanitizeFields(method(argument)),
  ])
  return { fields: sanitizeFields(fields), methods: Object.fromEntries(sanitized) }
}

/** Works like `writeList` for a list without --quiet. `format` is the value of --format. */
export const writeFormatted: typeof writeList = (output, list) =>
  writeList(output, { ...list, format: listFormat(list.form, { ...list, isQuiet: false }) })

function runRow(template: Template, row: Struct): string {
  return runTemplate(template, row, { functions: { json: rowJson } })
}

/**
 * Implements the `json` template function for lists. As in Docker, the JSON of a whole row has
 * sorted keys, and the characters &, < and > are escaped. In the JSON of a single field, these
 * characters are not escaped.
 */
const rowJson: TemplateFunction = (value) => {
  if (!isStruct(value)) return formatJson(value ?? null, { isHtmlSafe: false })
  const fields = Object.keys(value.fields).toSorted()
  const sorted = Object.fromEntries(fields.map((name) => [name, value.fields[name]]))
  return formatJson(sorted, { isHtmlSafe: true })
}

/**
 * While column headings are printed, these functions replace template functions such as `upper` and
 * `truncate`. Each returns its input, so that the headings stay unchanged.
 */
const headingFunctions: Readonly<Record<string, TemplateFunction>> = Object.fromEntries(
  ['json', 'split', 'join', 'title', 'lower', 'upper', 'truncate'].map((name) => [
    name,
    (value: unknown) => value,
  ]),
)

function templateText(format: string): string {
  if (format === 'json') return '{{json .}}'
  const text = format === 'table' ? '' : format.startsWith('table') ? format.slice(5) : format
  return text
    .replace(/^ +| +$/g, '')
    .replaceAll('\\t', '\t')
    .replaceAll('\\n', '\n')
}

/**
 * Converts the first letter to upper case and the rest to lower case, which is how Docker shows
 * states.
 */
export function capitalize(text: string): string {
  if (text.length < 2) return text.toLowerCase()
  return text.charAt(0).toUpperCase() + text.slice(1).toLowerCase()
}

/** Formats labels as a sorted, comma-separated string such as "a=1,b=2". */
export function formatLabels(labels: Readonly<Record<string, string>> | null | undefined): string {
  return Object.entries(labels ?? {})
    .map(([key, value]) => `${key}=${value}`)
    .toSorted()
    .join(',')
}
