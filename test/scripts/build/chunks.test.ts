// Tests that the chunks of a split bundle keep their meaning when they are converted to scripts.

import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { runInThisContext } from 'node:vm'
import { buildSync } from 'esbuild'
import t from 'tap'
import { scriptOfChunk } from '../../../scripts/build/chunks.ts'

const sources = {
  'main.js': `import path, { join as joined } from 'node:path'
    import * as util from 'node:util'
    import { seen } from './shared.js'
    export const names = () => [...seen, joined('a', 'b'), path.sep, util.format('%d', 1)]
    export const load = async () => (await import('./lazy.js')).seen
    export const loadPackage = async () => (await import('./package.cjs')).default`,
  'shared.js': `export const seen = ['shared']`,
  'lazy.js': `import { seen } from './shared.js'; seen.push('lazy'); export { seen }`,
  'package.cjs': 'module.exports = 42',
}

t.test('converted chunks share their modules, and a lazy chunk runs on first use', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'skep-chunks-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  for (const [name, text] of Object.entries(sources)) writeFileSync(join(directory, name), text)
  const { metafile } = buildSync({
    absWorkingDir: directory,
    entryPoints: ['main.js'],
    outdir: 'out',
    bundle: true,
    platform: 'node',
    format: 'esm',
    splitting: true,
    minifyWhitespace: true,
    supported: { 'dynamic-import': false },
    metafile: true,
  })
  const loaded = new Map()
  const loadChunk = (name: string) => {
    if (name.startsWith('node:')) return process.getBuiltinModule(name)
    if (!loaded.has(name)) {
      const path = `out/${basename(name)}`
      const imports = metafile.outputs[path].imports.filter(
        (one) => one.kind === 'import-statement',
      )
      const code = readFileSync(join(directory, path), 'utf8')
      const module = { exports: {} }
      runInThisContext(scriptOfChunk(name, code, imports.length))({}, loadChunk, module)
      loaded.set(name, module.exports)
    }
    return loaded.get(name)
  }
  const main = loadChunk('./main.js')
  t.same(main.names(), ['shared', 'a/b', '/', '1'])
  t.same(await main.load(), ['shared', 'lazy'])
  t.same(main.names().slice(0, 2), ['shared', 'lazy'])
  t.equal(await main.loadPackage(), 42)
})

t.test('a chunk is rejected if a string in it looks like an import', async (t) => {
  t.throws(() => scriptOfChunk('a.js', `var text='import"x";';`, 0), {
    message: 'build: a.js has 0 imports, but 1 were recognized',
  })
})

t.test('a chunk is rejected if it has an unknown kind of export', async (t) => {
  t.throws(() => scriptOfChunk('a.js', 'export*from"x";', 0), SyntaxError)
})
