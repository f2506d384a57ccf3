// Creates the code caches for the programs of agent/executable.ts. It must run on the Node that will use them:
//
//   node FLAGS scripts/build/code-cache.ts PROGRAM.cjs...       writes PROGRAM.cache beside each program
//
// V8 compiles a function on its first call, so the cache of a program that has not run contains little. This script
// therefore runs the most common commands against a stub of the daemon before it writes the caches.

import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { Script } from 'node:vm'

type Require = (name: string) => unknown
type Wrapped = (exports: unknown, require: Require, module: { readonly exports: unknown }) => void
type Entry = typeof import('../../agent/run-command.ts')

/** The responses of the stub, by path. Its Skep-Version header makes the client adopt the stub's API version. */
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

/** The most common commands, each with a text that its output must contain. */
const commands = [
  { words: ['--version'], expected: 'Skep agent version' },
  { words: ['version'], expected: 'Server:' },
  { words: ['node', 'ls'], expected: 'Leader' },
  { words: ['service', 'ls'], expected: 'web:1.0' },
] as const

async function warm(): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'skep-cache-'))
  const socket = join(directory, 'agent.sock')
  const server = createServer((request, response) => {
    const path = new URL(request.url ?? '/', 'http://agent').pathname
    response.setHeader('Api-Version', '1.44')
    response.setHeader('Skep-Version', '0.1.0')
    response.setHeader('Skep-Node', 'uhihq7rqyy7l6q3yf0fqwtrn1')
    const text = `${JSON.stringify(answers[path.replace(/^\/v[\d.]+/, '')])}\n`
    response.end(text)
  })
  await new Promise<void>((resolve) => server.listen(socket, resolve))
  // If the main program fails before it runs a command, the server must not keep the build waiting.
  server.unref()
  try {
    for (const { words, expected } of commands) {
      const printed = await runCommand(['-H', `unix://${socket}`, ...words])
      if (!printed.includes(expected)) {
        throw new Error(
          `code-cache: the output of "${words.join(' ')}" does not contain "${expected}": ${printed}`,
        )
      }
    }
  } finally {
    await new Promise((resolve) => server.close(resolve))
    rmSync(directory, { recursive: true })
  }
}

/** Runs a command in fresh instances of the programs, and returns its output. */
async function runCommand(words: readonly string[]): Promise<string> {
  const files: { writeSync: unknown } = process.getBuiltinModule('node:fs')
  const { writeSync } = files
  const { promise, resolve } = Promise.withResolvers<number>()
  const { runCommand } = run('commands', process.getBuiltinModule) as Entry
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
    run('main', (name) => process.getBuiltinModule(name) ?? watched)
    if ((await promise) !== 0) throw new Error(`code-cache: ${words.join(' ')} failed: ${printed}`)
    return printed
  } finally {
    files.writeSync = writeSync
  }
}

/** Runs a program and returns its exports. */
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
await warm()
for (const { path, script } of scripts.values()) {
  writeFileSync(path.replace(/\.cjs$/, '.cache'), script.createCachedData())
}
