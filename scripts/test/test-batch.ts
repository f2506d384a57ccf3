// Runs several test files in one process: `node scripts/test/test-batch.ts FILE...`. Loading tap costs
// more than most files' tests do, and is paid here once.
//
// Each file becomes a subtest of its own. What it imports as 'tap' is that subtest, so its
// teardowns, hooks and time limit end with it, and it cannot tell that others share the process:
//
//   # Subtest: test/core/base/id.test.ts
//       ok 1 - an id is ...               what the file printed by itself, indented
//       1..1
//   ok 1 - test/core/base/id.test.ts # time=12ms
//
// readBatch in tap.ts takes that apart again. A file that ends the process takes the rest with it:
// the runner then gives each of those a process of its own.

import { registerHooks } from 'node:module'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import root, { type Test } from 'tap'

const scheme = 'skep-tap:'
const own = import.meta.url
const tests = new Map<string, Test>()

/** What the module 'tap' is for the test file of that URL, also if its time was up while it was loaded. */
export function testOf(file: string): Test {
  const test = tests.get(file)
  if (test === undefined) throw new Error(`${file} is none of the files of this batch`)
  return test
}

registerHooks({
  resolve: (specifier, context, next) => {
    const asker = context.parentURL ?? ''
    if (specifier !== 'tap' || !asker.endsWith('.test.ts')) return next(specifier, context)
    return { url: `${scheme}${asker}`, format: 'module', shortCircuit: true }
  },
  load: (url, context, next) => {
    if (!url.startsWith(scheme)) return next(url, context)
    const words = [JSON.stringify(own), JSON.stringify(url.slice(scheme.length))]
    const source = `import { testOf } from ${words[0]}\nexport default testOf(${words[1]})\n`
    return { source, format: 'module', shortCircuit: true }
  },
})

const files = process.argv.slice(2)
/** For each file, loading it included: a busy machine takes its time for that. */
const timeoutMs = 300_000
root.setTimeout(0) // The runner's limit holds for the whole.
for (const file of files) {
  void root.test(file, { timeout: timeoutMs }, async (test) => {
    const { href } = pathToFileURL(join(import.meta.dirname, '../..', file))
    tests.set(href, test)
    await import(href)
  })
}
