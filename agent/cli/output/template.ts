// Runs --format templates. These are Go templates with Docker's extra functions: json, split, join,
// title, lower, upper, pad and truncate.

import type { TemplateFunction } from '../../../core/template/functions.ts'
import { formatGo, isMap, isNil, plainValue, typeName } from '../../../core/template/go-print.ts'
import {
  compileTemplate as compile,
  type RunOptions,
  runTemplate as run,
} from '../../../core/template/template.ts'
import type { Template } from '../../../core/template/template-parse.ts'
import { messageOf } from '../command.ts'
import { invalid } from '../flags/invalid.ts'
import { formatJson } from './json-text.ts'

/**
 * Parses a --format template. `functions` names additional functions that the template may call.
 */
export function compileTemplate(
  text: string,
  options: { readonly name?: string; readonly functions?: readonly string[] } = {},
): Template {
  const functions = [...Object.keys(dockerFunctions), ...(options.functions ?? [])]
  return compile(text, { ...options, functions })
}

/** Renders a template with the given data. Throws `invalid-argument` with Go's error message. */
export function runTemplate(template: Template, data: unknown, options: RunOptions = {}): string {
  const functions = { ...dockerFunctions, ...options.functions }
  return run(template, data, { ...options, functions })
}

const dockerFunctions: Readonly<Record<string, TemplateFunction>> = {
  json: (value) => formatJson(plainValue(value) ?? null, { isHtmlSafe: false }),
  split: (text, separator) => String(text).split(String(separator)),
  join: (list, separator) => joinValues(list, String(separator)),
  title: (text) =>
    String(text).replace(/(^|[^\p{L}\p{N}_'])(\p{L})/gu, (match) => match.toUpperCase()),
  lower: (text) => String(text).toLowerCase(),
  upper: (text) => String(text).toUpperCase(),
  pad: (text, before, after) =>
    text === '' ? '' : ' '.repeat(Number(before)) + String(text) + ' '.repeat(Number(after)),
  truncate: (text, length) => String(text).slice(0, Number(length)),
}

function joinValues(list: unknown, separator: string): string {
  if (isNil(list)) return ''
  if (Array.isArray(list)) return list.map(formatGo).join(separator)
  if (isMap(list)) return Object.values(list).map(formatGo).toSorted().join(separator)
  throw invalid(`expected slice, got ${typeName(list)}`)
}

/** Runs `work`, and prefixes any error with "template parsing error", as Docker does. */
export function withTemplateError<T>(work: () => T): T {
  try {
    return work()
  } catch (error) {
    throw invalid(`template parsing error: ${messageOf(error)}`)
  }
}
