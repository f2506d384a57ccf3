// Runs several test files in one process: `node scripts/test/test-batch.ts FILE...`. Loading tap
// takes longer than the tests of most files, so a batch loads it only once.
//
// Each file becomes a subtest, and receives that subtest when it imports 'tap'. The file's
// teardowns, hooks and time limit therefore apply only to that file, as if it had its own process:
//
//   # Subtest: test/core/base/id.test.ts
//       ok 1 - an id is ...               the file's own output, indented
//       1..1
//   ok 1 - test/core/base/id.test.ts # time=12ms
//
// readBatch in tap.ts splits this output by file. If a file exits the process, that file fails, and
// the runner starts a new batch for the files after it.
//
// The files share all modules. The constants of `core`, such as the default specs, are therefore frozen,
// so that a test which changes one fails itself instead of a later test.

import { registerHooks } from 'node:module'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import root, { type Test } from 'tap'

const scheme = 'skep-tap:'
const own = import.meta.url
const tests = new Map<string, Test>()

/**
 * Returns the subtest that the file at this URL imports as 'tap', even if the file timed out while
 * it was loading.
 */
export function testOf(file: string): Test {
  const test = tests.get(file)
  if (test === undefined) throw new Error(`${file} is not part of this batch`)
  return test
}

const core = new URL('../../core/', own).href

/** Freezes plain objects and arrays at every depth. A map or a class instance may be a cache. */
export function freezeData(value: unknown): void {
  if (typeof value !== 'object' || value === null) return
  if (!Array.isArray(value) && Object.getPrototypeOf(value) !== Object.prototype) return
  if (Object.isFrozen(value)) return
  for (const each of Object.values(Object.freeze(value))) freezeData(each)
}

function withFrozenConstants(source: string): string {
  const names = [...source.matchAll(/^(?:export )?const (\w+)/gm)].map(([, name]) => name)
  return `${source}\nimport { freezeData } from ${JSON.stringify(own)};\nfreezeData([${names.join()}])\n`
}

registerHooks({
  resolve: (specifier, context, next) => {
    const asker = context.parentURL ?? ''
    if (specifier !== 'tap' || !asker.endsWith('.test.ts')) return next(specifier, context)
    return { url: `${scheme}${asker}`, format: 'module', shortCircuit: true }
  },
  load: (url, context, next) => {
    if (url.startsWith(core)) {
      const loaded = next(url, context)
      return { ...loaded, source: withFrozenConstants(String(loaded.source)) }
    }
    if (!url.startsWith(scheme)) return next(url, context)
    const words = [JSON.stringify(own), JSON.stringify(url.slice(scheme.length))]
    const source = `import { testOf } from ${words[0]}\nexport default testOf(${words[1]})\n`
    return { source, format: 'module', shortCircuit: true }
  },
})

const files = process.argv.slice(2)
/** The time limit for each file. It only ends a file that hangs, and leaves half of the batch's time to the others. */
const timeoutMs = 600_000
root.setTimeout(0) // The runner enforces the time limit for the whole batch.
for (const file of files) {
  void root.test(file, { timeout: timeoutMs }, async (test) => {
    const { href } = pathToFileURL(join(import.meta.dirname, '../..', file))
    tests.set(href, test)
    await import(href)
  })
}
