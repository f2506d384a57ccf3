// Inspections in docker's forms: the daemon's JSON indented, on one line, or through a template.

import type { Template } from '../../../core/template/template-parse.ts'
import type { CliOutput } from '../cli-io.ts'
import { exitError, messageOf } from '../command.ts'
import { goValue } from './go-types.ts'
import { compactJson, indentJson } from './json-text.ts'
import { compileTemplate, runTemplate, withTemplateError } from './template.ts'

/** An object to inspect: its value for templates, its JSON text for the rest. */
export interface InspectedObject {
  readonly value: unknown
  readonly text: string
  /** Its own Go type, where objects of several kinds are inspected. */
  readonly type?: string
}

/**
 * Inspects objects one by one: all that are found are written, then the errors of the others are
 * thrown as one. `format` is '', "json", or a template.
 */
export async function inspectAll(
  output: CliOutput,
  inspection: {
    readonly names: readonly string[]
    readonly format: string
    /** The Go type that a template sees. */
    readonly type: string
    /** Where the type lacks what a template asks for, it gets the JSON as it is. */
    readonly isRawToo?: boolean
    readonly find: (name: string) => Promise<InspectedObject>
  },
): Promise<void> {
  const { format } = inspection
  const isTemplate = format !== '' && format !== 'json'
  // What docker checks inside of a command's own loop ends with 1, the rest with 64.
  const badExitCode = inspection.isRawToo === true ? 64 : 1
  const template = isTemplate ? inspectTemplate(format, badExitCode) : undefined
  const found: string[] = []
  const errors: string[] = []
  for (const name of inspection.names) {
    try {
      const { value, text, type = inspection.type } = await inspection.find(name)
      found.push(
        template === undefined ? text : inspectOne(template, { ...inspection, value, type }),
      )
    } catch (error) {
      errors.push(messageOf(error))
    }
  }
  if (template !== undefined) output.write(found.length === 0 ? '\n' : found.join(''))
  else if (format === 'json') output.write(`${compactJson(`[${found.join(',')}]`)}\n`)
  else output.write(found.length === 0 ? '[]\n' : `${indentJson(`[${found.join(',')}]`)}\n`)
  if (errors.length > 0) throw exitError(errors.join('\n'), 1)
}

function inspectTemplate(format: string, badExitCode: number): Template {
  try {
    return compileTemplate(format)
  } catch (error) {
    throw exitError(`template parsing error: ${messageOf(error)}`, badExitCode)
  }
}

function inspectOne(
  template: Template,
  object: { readonly value: unknown; readonly type: string; readonly isRawToo?: boolean },
): string {
  const typed = goValue(object.value, object.type)
  if (object.isRawToo !== true) return `${withTemplateError(() => runTemplate(template, typed))}\n`
  try {
    return `${runTemplate(template, typed)}\n`
  } catch (error) {
    messageOf(error)
    return `${withTemplateError(() => runTemplate(template, object.value, { isStrict: true }))}\n`
  }
}
