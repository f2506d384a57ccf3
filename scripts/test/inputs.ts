// Finds the files on which a program of this repository depends, without running it.
//
// A file's inputs are the paths that its string literals name, and then their inputs:
//
//   import { x } from './x.ts'                      a module, unless only its types are imported
//   startWorker('net/web/password.worker.ts')       a file, relative to the repository's root
//   join(import.meta.dirname, 'scenarios')          a file, or all files in a directory
//   new URL(`fixtures/${name}`, import.meta.url)    all files in the directory before the expression
//   [...ownProgram(), '__access-paths']            the part of the agent that this command loads
//   join(import.meta.dirname, '../..')              all files of the repository, but see `locationUses`
//
// The result may be too large, which only costs time. It must never be too small.

import { readdirSync, readFileSync, statSync } from 'node:fs'
import { dirname, join, normalize } from 'node:path'

/**
 * Files that read much less than the directory which they locate, each with what it reads apart from
 * its literals. Without a row, every test that imports such a file would run after every edit.
 */
export const locationUses: Readonly<Record<string, readonly string[]>> = {
  // The callers name each asset, script or test.
  'net/base/assets.ts': [],
  'agent/npm/strip-types.mjs': [],
  'scripts/lab/packages.ts': [],
  'scripts/test/test-batch.ts': [],
  // These files mount the checkout on a host, or read commits from git.
  'test/support/agent.ts': [],
  'test/support/lab.ts': [],
  'test/support/released.ts': [],
  // These files read the packages and dist, or start the bundler.
  'scripts/build/build.ts': [],
  'scripts/build/client.ts': [],
  'scripts/build/fresh-agent.ts': [],
  'scripts/build/licenses.ts': [],
  'scripts/build/node-binary.ts': [],
  'scripts/build/bundle.ts': ['core', 'net', 'agent'],
  'scripts/build/deb.ts': ['docs'],
  // This file searches the source for Node's internals.
  'test/support/programs/node-internals.program.ts': ['net', 'agent'],
}

/** `ownProgram()` in this file returns the command line of the agent's entry point. */
const starter = 'agent/base/child.ts'
/** These files choose the code for a command line. The first passes other commands to the second. */
const entryPoints = ['agent/main.ts', 'agent/run-command.ts']

/** Matches the entries of the root directory that are output or belong to other programs. */
const ignoredPattern = /^(\.git|\.tap|node_modules|dist|tmp|.*\.log)$/
const modulePattern = /\.(ts|mjs)$/
const commentPattern = /^\s*(\/\/|\/\*|\* ).*$/gm
const typeImportPattern = /^(import|export) type [\w\s{},*]+ from '.*'$/gm
/** Matches a literal, or the end of one after an expression such as `${root}/`. */
const literalPattern = /(?:['"`]|\}\/)([\w.][\w./@-]*)(?=['"`])/g
/** Matches each use of a file's own location, with the start of the path that is appended to it. */
const locationPattern =
  /new URL\(\s*['`]([^'`$]*)[^,]*,\s*import\.meta\.url|import\.meta\.(?:dirname|url)(?:(?:,\s*['`]|\}\/)([^'`$]*))?/g

/** A view of the repository that reads each file once. Paths are relative to the root. */
export class Checkout {
  readonly root: string
  readonly #files: ReadonlySet<string>
  readonly #contents = new Map<string, Buffer>()
  readonly #named = new Map<string, readonly string[]>()
  readonly #directories = new Map<string, string[]>()

  constructor(root: string) {
    this.root = root
    const tops = readdirSync(root).filter((name) => !ignoredPattern.test(name))
    this.#files = new Set(tops.flatMap((name) => listFiles(root, name)))
    for (const file of this.#files) {
      for (let path = file; path !== '.'; ) {
        path = dirname(path)
        cached(this.#directories, path, () => []).push(file)
      }
    }
  }

  /** Returns the content that the file had when it was first read, which is empty if it was missing. */
  read(file: string): Buffer {
    return cached(this.#contents, file, () => {
      try {
        return readFileSync(join(this.root, file))
      } catch {
        return Buffer.alloc(0)
      }
    })
  }

  /** Returns the files at these paths together with all their inputs, sorted. */
  inputsOf(paths: readonly string[]): readonly string[] {
    const inputs = new Set(paths.flatMap((path) => this.#filesAt(path)))
    for (const file of inputs) {
      if (inputs.size === this.#files.size) break
      for (const next of cached(this.#named, file, () => this.#namedBy(file))) inputs.add(next)
    }
    if (inputs.has(starter))
      for (const file of entryPoints.flatMap((path) => this.#filesAt(path))) inputs.add(file)
    return [...inputs].sort()
  }

  #filesAt(path: string): readonly string[] {
    return this.#files.has(path) ? [path] : (this.#directories.get(path) ?? [])
  }

  #namedBy(file: string): readonly string[] {
    if (!modulePattern.test(file)) return []
    const code = this.read(file).toString().replace(commentPattern, '')
    const files = [...code.replace(typeImportPattern, '').matchAll(literalPattern)]
      .flatMap(([, literal = '']) => [join(dirname(file), literal), normalize(literal)])
      .filter((path) => this.#files.has(path))
    const located = [...code.matchAll(locationPattern)].map(([, url, joined]) => {
      const path = join(dirname(file), url ?? joined ?? '', '.')
      // An expression may complete the last name, as in `fixtures/state-${commit}`.
      return this.#filesAt(path).length > 0 ? path : dirname(path)
    })
    const all = [
      ...files,
      ...(locationUses[file] ?? located).flatMap((path) => this.#filesAt(path)),
    ]
    if (file === starter) return all.filter((path) => !entryPoints.includes(path))
    return /\bownProgram\(/.test(code) ? [...all, ...this.#startedBy(code)] : all
  }

  /**
   * Returns the inputs of the agent as this code starts it. Most of `agent` starts some child process,
   * but a hidden command such as `__access-paths` loads only a small part of the entry point's imports.
   */
  #startedBy(code: string): readonly string[] {
    return [...code.matchAll(/\bownProgram\(\)(?:, '(__[\w-]+)')?/g)].flatMap(([, command]) => {
      const paths: string[] = []
      for (const file of entryPoints) {
        const text = this.read(file).toString()
        const [, own] = new RegExp(`'${command}'\\).*\\n.*import\\('(.+?)'\\)`).exec(text) ?? []
        paths.push(...Array.from(text.matchAll(/ from '(\..+)'$/gm), ([, path = '']) => path))
        if (own !== undefined) return [...paths, own].map((path) => join('agent', path))
      }
      return entryPoints.flatMap((path) => this.#filesAt(path))
    })
  }
}

function listFiles(root: string, path: string): string[] {
  const status = statSync(join(root, path), { throwIfNoEntry: false })
  if (status?.isDirectory() !== true) return status === undefined ? [] : [path]
  return readdirSync(join(root, path)).flatMap((name) => listFiles(root, join(path, name)))
}

/** Returns the value of the key, after creating it if necessary. */
export function cached<Key, Value>(map: Map<Key, Value>, key: Key, create: () => Value): Value {
  const value = map.get(key) ?? create()
  map.set(key, value)
  return value
}
