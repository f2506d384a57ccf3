// This Node has every foreign function, V8 flag and private binding that the agent uses. The checks run in a separate
// process, because the product binds each table only once and unit tests share processes.

import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { nodeFlags } from '../../../scripts/build/node-binary.ts'
import { run } from '../../../scripts/process.ts'

const root = join(import.meta.dirname, '../../..')
const program = join(root, 'test/support/programs/node-internals.program.ts')
const timeoutMs = 60_000

/** Runs the checks after `preload`, which is JavaScript that can simulate another Node. */
function check(preload = ''): ReturnType<typeof run> {
  const url = `data:text/javascript,${encodeURIComponent(preload)}`
  return run(process.execPath, [...nodeFlags, '--import', url, program], { timeoutMs })
}

t.test('this Node has all the internals that the agent uses', async (t) => {
  const { code, stdout, stderr } = await check()
  t.ok(code === 0, stdout.trim() || stderr.trim() || 'nothing is missing')
})

t.test('an incompatible Node is reported in one line that names each missing part', async (t) => {
  const hidden = ['recvmmsg', 'uv_poll_stop', 'SSL_new', 'SSL_read']
  const { code, stdout, stderr } = await check(`
    const ffi = process.getBuiltinModule('node:ffi')
    const hidden = ${JSON.stringify(hidden)}
    const rename = ([name, signature]) => [hidden.includes(name) ? name + '_absent' : name, signature]
    const dlopen = (path, table) => ffi.dlopen(path, Object.fromEntries(Object.entries(table).map(rename)))
    const { getBuiltinModule, binding } = process
    process.getBuiltinModule = (name) => (name === 'node:ffi' ? { ...ffi, dlopen } : getBuiltinModule(name))
    process.binding = (name) => ({ ...binding(name), WriteWrap: undefined })
  `)
  const names = [
    ...hidden.map((name) => `C function ${name}`),
    'private binding stream_wrap.WriteWrap',
  ].join(', ')
  t.equal(stdout, `Node ${process.version} lacks ${names}; see net/native/README.md\n`)
  t.equal(stderr, '')
  t.equal(code, 1)
})

t.test('the README names every source file that uses internals of Node directly', async (t) => {
  const readme = readFileSync(join(root, 'net/native/README.md'), 'utf8')
  const usesInternals =
    /\b(bindFunctions|dlopen|loadCode|setFlagsFromString)\(|\.binding(\?\.)?\(|\b(_handle|(assign|detach)Socket|shouldKeepAlive)\b/
  const unlisted = globSync('{agent,net}/**/*.ts', { cwd: root }).filter(
    (path) =>
      usesInternals.test(readFileSync(join(root, path), 'utf8')) && !readme.includes(`\`${path}\``),
  )
  t.same(unlisted, [])
})
