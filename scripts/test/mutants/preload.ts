// Replaces modules in the process of a test file, which loads this with `node --import`. The
// replacements are files below MUTANT_DIRECTORY, at the same paths as in the repository.
//
// Instrumented modules report each condition's value to `observeCondition`. If MUTANT_REPORT names a
// file, the process writes the mutants that would have changed a value to that file when it exits.

import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { registerHooks } from 'node:module'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'

const { MUTANT_DIRECTORY: directory = '', MUTANT_REPORT: report } = process.env
const rootUrl = pathToFileURL(`${process.cwd()}/`).href
const reached = new Set<string>()

Object.assign(globalThis, {
  observeCondition: (id: string, replacement: boolean, value: unknown): unknown => {
    // An operand of && can be a value, so replacing an object with true is a change too.
    if (value !== replacement) reached.add(id)
    return value
  },
})
registerHooks({
  load: (url, context, next) => {
    const path = join(directory, url.slice(rootUrl.length))
    if (!url.startsWith(rootUrl) || !existsSync(path)) return next(url, context)
    return { source: readFileSync(path), format: 'module', shortCircuit: true }
  },
})
if (report !== undefined) process.on('exit', () => writeFileSync(report, [...reached].join('\n')))
