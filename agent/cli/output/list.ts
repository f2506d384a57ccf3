// Lists and inspections in docker's forms: a table, JSON, a raw list, or the user's own template.

import type { TemplateFunction } from '../../../core/template/functions.ts'
import { isStruct, makeStruct, type Struct } from '../../../core/template/go-print.ts'
import type { Template } from '../../../core/template/template-parse.ts'
import type { CliOutput } from '../cli-io.ts'
import { formatJson } from './json-text.ts'
import { alignColumns, listShape } from './table.ts'
import { compileTemplate, runTemplate, withTemplateError } from './template.ts'

/** A kind of list: what it is called in Go, its columns, its usual formats. */
export interface ListForm {
  /** The name of the row's type in template errors. */
  readonly typeName: string
  /** Field -> heading of its column. */
  readonly headings: Readonly<Record<string, string>>
  readonly table: string
  readonly raw?: { readonly full: string; readonly quiet: string }
}

/** One row: fields, and fields that take an argument. */
export interface ListRow {
  readonly fields: Readonly<Record<string, unknown>>
  readonly methods?: Readonly<Record<string, (argument: string) => unknown>>
}

/** The format text that a list uses, from its flags. */
export function listFormat(form: ListForm, flags: { format: string; isQuiet: boolean }): string {
  const format = flags.format === '' ? 'table' : flags.format
  if (format === 'table') return flags.isQuiet ? '{{.ID}}' : form.table
  if (format === 'raw' && form.raw !== undefined) {
    return flags.isQuiet ? form.raw.quiet : form.raw.full
  }
  return format
}

/** True for a format that draws a table. */
export function isTableFormat(format: string): boolean {
  return format.startsWith('table')
}

/** Writes rows in a format. Nothing is written when the template is wrong. */
export function writeList(
  output: Pick<CliOutput, 'write'>,
  list: { readonly form: ListForm; readonly format: string; readonly rows: readonly ListRow[] },
): void {
  const { form, format } = list
  const template = withTemplateError(() => compileTemplate(templateText(format)))
  const rows = list.rows.map((row) => makeStruct(form.typeName, row.fields, row.methods))
  const lines = rows.map((row) => `${withTemplateError(() => runRow(template, row))}\n`)
  if (!isTableFormat(format)) {
    output.write(lines.join(''))
    return
  }
  const heading = withTemplateError(() =>
    runTemplate(template, form.headings, { functions: headingFunctions }),
  )
  output.write(alignColumns(`${heading}\n${lines.join('')}`, listShape))
}

function runRow(template: Template, row: Struct): string {
  return runTemplate(template, row, { functions: { json: rowJson } })
}

/** A row as JSON has its fields by name, and Go escapes & < > in it; a field alone has not. */
const rowJson: TemplateFunction = (value) => {
  if (!isStruct(value)) return formatJson(value ?? null, { isHtmlSafe: false })
  const fields = Object.keys(value.fields).toSorted()
  const sorted = Object.fromEntries(fields.map((name) => [name, value.fields[name]]))
  return formatJson(sorted, { isHtmlSafe: true })
}

/** A heading is shown as it is, whatever the template does to the column. */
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

/** The first letter in upper case, the rest in lower case, as docker shows states. */
export function capitalize(text: string): string {
  if (text.length < 2) return text.toLowerCase()
  return text.charAt(0).toUpperCase() + text.slice(1).toLowerCase()
}

/** Labels as one text, by key: "a=1,b=2". */
export function formatLabels(labels: Readonly<Record<string, string>> | null | undefined): string {
  return Object.entries(labels ?? {})
    .map(([key, value]) => `${key}=${value}`)
    .toSorted()
    .join(',')
}
