// Prints the output of `inspect` commands in Docker's formats: indented JSON, single-line JSON, or
// a template.

import { CodedError } from '../../../core/base/error.ts'
import type { Template } from '../../../core/template/template-parse.ts'
import type { CliOutput } from '../cli-io.ts'
import { exitError, messageOf } from '../command.ts'
import { goValue } from './go-types.ts'
import { compactJson, indentJson } from './json-text.ts'
import { compileTemplate, runTemplate, withTemplateError } from './template.ts'

/**
 * An object to inspect. Templates use the parsed `value`, and JSON output uses the original `text`.
 */
export interface InspectedObject {
  readonly value: unknown
  readonly text: string
  /** The object's Go type. It is set when one command inspects objects of several kinds. */
  readonly type?: string
}

/**
 * Prints each of the named objects. If some objects are missing or cannot be printed, throws one
 * combined error at the end. `format` is an empty string, "json" or a template.
 */
export async function inspectAll(
  output: CliOutput,
  inspection: {
    readonly names: readonly string[]
    readonly format: string
    /** The Go type on which a template operates. */
    readonly type: string
    /**
     * Whether a failed template is retried on the raw JSON. The first attempt uses the Go struct
     * that Docker decodes from the JSON.
     */
    readonly isRawToo?: boolean
    readonly find: (name: string) => Promise<InspectedObject>
  },
): Promise<void> {
  const { format } = inspection
  const isTemplate = format !== '' && format !== 'json'
  // For an invalid template, Docker's exit code depends on the command. The code is 64 if the
  // command can fall back to raw JSON, and 1 otherwise.
  const badExitCode = inspection.isRawToo === true ? 64 : 1
  const template = isTemplate ? inspectTemplate(format, badExitCode) : undefined
  const found: string[] = []
  const errors: string[] = []
  let needsManager = false
  for (const name of inspection.names) {
    try {
      const { value, text, type = inspection.type } = await inspection.find(name)
      found.push(
        template === undefined ? text : inspectOne(template, { ...inspection, value, type }),
      )
    } catch (error) {
      errors.push(messageOf(error))
      needsManager ||= error instanceof CodedError && error.detail['needsManager'] === true
    }
  }
  if (template !== undefined) output.writeVerbatim(found.length === 0 ? '\n' : found.join(''))
  else if (format === 'json') output.writeVerbatim(`${compactJson(`[${found.join(',')}]`)}\n`)
  else output.writeVerbatim(found.length === 0 ? '[]\n' : `${indentJson(`[${found.join(',')}]`)}\n`)
  if (errors.length > 0) throw exitError(errors.join('\n'), 1, { needsManager })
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
