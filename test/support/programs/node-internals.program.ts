// Checks that this Node has the internals that net/native/README.md lists. Prints one line and exits with 1 if it does not.
//
// The tables of foreign functions are checked by intercepting dlopen while the product's own code binds them. The sources
// are searched for calls that bind a table, and a call that `binders` does not reach is an error. V8 flags are also taken
// from the sources. A new table or flag therefore cannot be left out.

import { spawnSync } from 'node:child_process'
import { globSync, readFileSync } from 'node:fs'
import { ServerResponse } from 'node:http'
import { connect, createServer } from 'node:net'
import { join } from 'node:path'
import { getCallSites } from 'node:util'
import { openEventFd } from '../../../net/linux/sockets/eventfd.ts'
import { descriptorOf } from '../../../net/linux/sockets/socket.ts'
import { fastLibc, libc, watchPermanently } from '../../../net/native/ffi.ts'
import { missingBindings } from '../../../net/native/unix-client.ts'

/** Each function makes the product bind at least one table. */
const binders = [
  libc,
  fastLibc,
  () => watchPermanently(openEventFd(), () => {}),
  async () => (await import('../../../net/web/openssl.ts')).openSsl(),
  () => import('../../../net/web/http2/nghttp2.ts'),
  () => import('../../../net/native/zstd.ts'),
  () => import('../../../net/linux/file-metadata.ts'),
]

/** The members of experimental or recent modules that the product uses. */
const moduleMembers = {
  'node:crypto': ['createMac'],
  'node:ffi': [
    ...['dlopen', 'getRawPointer', 'getCurrentEventLoop', 'toBuffer', 'toString', 'exportBuffer'],
    ...['Uint8', 'Int32', 'Uint32', 'Uint64'].flatMap((type) => [`get${type}`, `set${type}`]),
  ],
  'node:module': ['registerHooks', 'stripTypeScriptTypes'],
  'node:sea': ['getAsset', 'getRawAsset', 'isSea'],
  'node:sqlite': ['DatabaseSync'],
}

/** The undocumented members of ServerResponse that the product uses. */
const responseMembers = [
  'assignSocket',
  'detachSocket',
  'shouldKeepAlive',
  'useChunkedEncodingByDefault',
]

const root = join(import.meta.dirname, '../../..')
const codeLines = globSync('{agent,net}/**/*.ts', { cwd: root }).flatMap((path) =>
  readFileSync(join(root, path), 'utf8')
    .split('\n')
    .map((text, index) => ({ place: `${path}:${index + 1}`, text }))
    .filter(({ text }) => !/^\s*(\/\/|\/?\*)/.test(text)),
)

/** The things that this Node lacks. */
const missing = new Set<string>()
/** The reasons why this program could not check something. */
const unchecked: string[] = []

function checkModules(): void {
  for (const [name, members] of Object.entries(moduleMembers)) {
    const module = process.getBuiltinModule(name)
    if (module === undefined) missing.add(`module ${name}`)
    else
      for (const key of members) if (!Object.hasOwn(module, key)) missing.add(`${key} in ${name}`)
  }
}

async function checkForeignFunctions(): Promise<void> {
  const { getBuiltinModule } = process
  const ffi = getBuiltinModule('node:ffi')
  const reached = new Set<string>()
  const dlopen = (path: null, table: object): unknown => {
    for (const { scriptName, lineNumber } of getCallSites(3)) {
      reached.add(`${scriptName}:${lineNumber}`)
    }
    for (const [name, signature] of Object.entries(table)) {
      try {
        ffi.dlopen(path, { [name]: signature })
      } catch {
        missing.add(`C function ${name}`)
      }
    }
    return ffi.dlopen(path, table)
  }
  process.getBuiltinModule = (name) =>
    name === 'node:ffi' ? { ...ffi, dlopen } : getBuiltinModule(name)
  for (const bind of binders) {
    try {
      await bind()
    } catch (error) {
      if (missing.size === 0) unchecked.push(`binding failed: ${error.message}`)
    }
  }
  // A failed binder may have stopped before its other tables.
  if (missing.size > 0 || unchecked.length > 0) return
  for (const { place, text } of codeLines) {
    if (!/\b(bindFunctions|dlopen)\(/.test(text)) continue
    if ([...reached].some((site) => site.endsWith(`/${place}`))) continue
    unchecked.push(`${place} binds a table; add it to the binders in node-internals.program.ts`)
  }
}

function checkFlags(): void {
  for (const { place, text } of codeLines) {
    if (!text.includes('setFlagsFromString(')) continue
    const flags = /setFlagsFromString\('([^']+)'\)/.exec(text)?.[1].split(' ')
    if (flags === undefined) unchecked.push(`${place} must pass its V8 flags as a string literal`)
    for (const flag of flags ?? []) {
      // V8 reports an unknown flag or a bad value only on standard error.
      const tried = spawnSync(process.execPath, ['-e', `v8.setFlagsFromString('${flag}')`])
      if (tried.status !== 0 || tried.stderr.length > 0) missing.add(`V8 flag ${flag}`)
    }
  }
}

async function checkBindings(): Promise<void> {
  for (const name of missingBindings()) missing.add(`private binding ${name}`)
  const response = new ServerResponse({ method: 'GET', headers: {} })
  for (const key of responseMembers) if (!(key in response)) missing.add(`ServerResponse.${key}`)
  const server = createServer()
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  const socket = connect(server.address().port, '127.0.0.1')
  await new Promise((resolve) => socket.once('connect', resolve))
  if (descriptorOf(socket) === undefined) missing.add('private field socket._handle.fd')
  socket.destroy()
  server.close()
}

checkModules()
await checkForeignFunctions()
checkFlags()
await checkBindings()
const lack = `Node ${process.version} lacks ${[...missing].join(', ')}; see net/native/README.md`
const problems = [...(missing.size > 0 ? [lack] : []), ...unchecked]
if (problems.length > 0) {
  console.log(problems.join('; '))
  process.exitCode = 1
}
