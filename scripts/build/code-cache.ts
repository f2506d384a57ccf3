// Makes the code caches of the programs of agent/executable.ts, run by the very Node that will use them:
//
//   node FLAGS scripts/build/code-cache.ts PROGRAM.cjs...       writes PROGRAM.cache beside each
//
// V8 compiles a function when it is first called, so the cache of a program that did not run holds
// little. So the commands that people wait for are run, against a small server that answers as a
// daemon does, and the cache holds what they needed: less to compile by half at each start.

import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { Script } from 'node:vm'

type Require = (name: string) => unknown
type Wrapped = (exports: unknown, require: Require, module: { readonly exports: unknown }) => void
type Entry = typeof import('../../agent/run-command.ts')

/** A part of the commands: split-program.ts. */
interface Part {
  readonly files: Readonly<Record<string, () => unknown>>
}

const entry = 'agent/run-command.ts'

/** What the server says; its header Skep-Version makes the client take the API's version from it. */
const answers: Readonly<Record<string, unknown>> = {
  '/version': {
    Version: '20.10.24',
    ApiVersion: '1.44',
    MinAPIVersion: '1.24',
    Os: 'linux',
    Arch: 'amd64',
    Components: [
      {
        Name: 'Engine',
        Version: '20.10.24',
        Details: { ApiVersion: '1.41', Experimental: 'false' },
      },
      { Name: 'Skep', Version: '0.1.0', Details: { ApiVersion: '1.44' } },
    ],
  },
  '/nodes': [
    {
      ID: 'uhihq7rqyy7l6q3yf0fqwtrn1',
      Spec: { Role: 'manager', Availability: 'active' },
      Description: { Hostname: 'n1', Engine: { EngineVersion: '20.10.24' } },
      Status: { State: 'ready' },
      ManagerStatus: { Leader: true, Reachability: 'reachable' },
    },
  ],
  '/services': [
    {
      ID: 'uhihq7rqyy7l6q3yf0fqwtrn2',
      Spec: {
        Name: 'web',
        TaskTemplate: { ContainerSpec: { Image: 'web:1.0' } },
        Mode: { Replicated: { Replicas: 1 } },
      },
      ServiceStatus: { RunningTasks: 1, DesiredTasks: 1 },
    },
  ],
}

/** Commands that most people wait for most often; each says a word of `expected`, and loads no other `parts`. */
const commands = [
  { words: ['--version'], expected: 'Skep agent version', parts: ['version'] },
  { words: ['version'], expected: 'Server:', parts: ['version', 'plain'] },
  { words: ['node', 'ls'], expected: 'Leader', parts: [] },
  { words: ['service', 'ls'], expected: 'web:1.0', parts: ['services'] },
] as const

async function warm(): Promise<void> {
  const folder = mkdtempSync(join(tmpdir(), 'skep-cache-'))
  const socket = join(folder, 'agent.sock')
  const server = createServer((request, response) => {
    const path = new URL(request.url ?? '/', 'http://agent').pathname
    response.setHeader('Api-Version', '1.44')
    response.setHeader('Skep-Version', '0.1.0')
    response.setHeader('Skep-Node', 'uhihq7rqyy7l6q3yf0fqwtrn1')
    const text = `${JSON.stringify(answers[path.replace(/^\/v[\d.]+/, '')])}\n`
    response.end(text)
  })
  await new Promise<void>((resolve) => server.listen(socket, resolve))
  try {
    for (const { words, expected, parts } of commands) {
      const printed = await runCommand(['-H', `unix://${socket}`, ...words], parts)
      if (!printed.includes(expected)) {
        throw new Error(`code-cache: "${words.join(' ')}" printed no "${expected}": ${printed}`)
      }
    }
  } finally {
    await new Promise((resolve) => server.close(resolve))
    rmSync(folder, { recursive: true })
  }
}

/** Runs the programs as one process would, and returns what it prints. */
async function runCommand(words: readonly string[], allowed: readonly string[]): Promise<string> {
  const files: { writeSync: unknown } = process.getBuiltinModule('node:fs')
  const { writeSync } = files
  const { promise, resolve } = Promise.withResolvers<number>()
  const require = createRequire(allowed)
  const { runCommand } = require(`agent:${entry}`) as Entry
  const watched: Entry = {
    runCommand: (args) => {
      resolve(runCommand(args))
      return promise
    },
  }
  let printed = ''
  try {
    files.writeSync = (_fd: number, bytes: Buffer) => {
      printed += bytes
      return bytes.length
    }
    process.argv.splice(2, Infinity, ...words)
    run('main', () => watched)
    if ((await promise) !== 0) throw new Error(`code-cache: ${words.join(' ')} failed: ${printed}`)
    return printed
  } finally {
    files.writeSync = writeSync
  }
}

/** A quick command does with its own parts, and with what Node has loaded anyway. */
function createRequire(allowed: readonly string[]): Require {
  const parts: Record<string, Part> = {}
  const require: Require = (name) => {
    if (['node:fs', 'node:path', 'node:util'].includes(name)) return process.getBuiltinModule(name)
    const [part = '', path = ''] = name.split(':')
    if (part !== 'agent' && !allowed.includes(part)) {
      throw new Error(`code-cache: a quick command loads ${name}; import it where it is needed`)
    }
    parts[part] ??= run(part, require) as Part
    return parts[part].files[path]?.()
  }
  return require
}

/** Returns what the program exports. */
function run(name: string, require: Require): unknown {
  const module = { exports: {} }
  const wrapped = scripts.get(name)?.script.runInThisContext() as Wrapped
  wrapped(module.exports, require, module)
  return module.exports
}

const scripts = new Map(
  process.argv.slice(2).map((path) => {
    const script = new Script(readFileSync(path, 'latin1'), { filename: basename(path) })
    return [basename(path, '.cjs'), { path, script }]
  }),
)
// The part that no quick command needs makes its functions, at least.
run('commands', createRequire([]))
await warm()
for (const { path, script } of scripts.values()) {
  writeFileSync(path.replace(/\.cjs$/, '.cache'), script.createCachedData())
}
