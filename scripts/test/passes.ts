// Remembers which runs have passed with which inputs, as `go test` does.
//
// The key of a run is a hash of its command, of its files (inputs.ts), of the environment variables
// that those files mention, and of the pinned packages. The machine's other programs, such as Docker,
// are not part of the key. Each name has one file that lists its most recent keys.

import { hash } from 'node:crypto'
import { mkdirSync, readFileSync, renameSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Checkout, cached } from './inputs.ts'

export interface Run {
  readonly name: string
  /** The programs that are started, and other files or directories that decide the result. */
  readonly paths: readonly string[]
  /** Everything else that decides the result, such as the arguments. */
  readonly facts: readonly string[]
  readonly env: NodeJS.ProcessEnv
}

export interface Pass {
  readonly key: string
  readonly ms: number
}

/** This many keys cover an edit that is undone, and a few branches. */
const passesPerNameMax = 8
const commonPaths = ['package.json', 'package-lock.json', '.taprc']
/** Matches the variables that tap, Node and the C library read. */
const commonSettingPattern = /^(TAP_|NODE_OPTIONS$|TZ$|LANG$|LC_)/
const settingPattern = /\b[A-Z][A-Z\d_]+\b/g

export class Passes {
  readonly #directory: string
  readonly #checkout: Checkout
  readonly #files = new Map<string, FileFacts>()
  readonly #keys = new Map<Run, { readonly key: string; readonly files: readonly string[] }>()
  readonly #openedMs = Date.now()

  /** Create this before the runs start. It remembers no run whose files change afterwards. */
  constructor(root: string, directory: string) {
    this.#directory = directory
    this.#checkout = new Checkout(root)
  }

  /** Returns the earlier pass of the same run with the same inputs. */
  find(run: Run): Pass | undefined {
    const { key } = this.#identify(run)
    return this.#read(run).find((pass) => pass.key === key)
  }

  /** Stores a result. A failure removes an earlier pass, because a flaky test must run again. */
  note(run: Run, result: { readonly hasPassed: boolean; readonly ms: number }): void {
    const { key, files } = this.#identify(run)
    const others = this.#read(run).filter((pass) => pass.key !== key)
    // It is unknown which content a run has seen of a file that was edited in the meantime.
    const isValid = result.hasPassed && !files.some((file) => this.#hasChanged(file))
    const passes = isValid ? [{ key, ms: result.ms }, ...others] : others
    const path = this.#pathOf(run)
    mkdirSync(this.#directory, { recursive: true })
    writeFileSync(`${path}.${process.pid}`, JSON.stringify(passes.slice(0, passesPerNameMax)))
    renameSync(`${path}.${process.pid}`, path)
  }

  #identify(run: Run): { readonly key: string; readonly files: readonly string[] } {
    return cached(this.#keys, run, () => {
      const files = this.#checkout.inputsOf([...commonPaths, ...run.paths])
      const facts = files.map((file) => this.#factsOf(file))
      const settings = Object.entries(run.env)
        .filter(
          ([name]) => commonSettingPattern.test(name) || facts.some(({ words }) => words.has(name)),
        )
        .sort()
      const digests = facts.map(({ digest }) => digest).join()
      const all = [process.version, process.getuid?.(), run.facts, settings, digests]
      return { key: hash('sha256', JSON.stringify(all)), files }
    })
  }

  #factsOf(file: string): FileFacts {
    return cached(this.#files, file, () => {
      const content = this.#checkout.read(file)
      const text = /\.(ts|mjs|sh)$/.test(file) ? content.toString() : ''
      const words = new Set(text.match(settingPattern))
      return { digest: `${file} ${hash('sha256', content)}`, words }
    })
  }

  #hasChanged(file: string): boolean {
    const status = statSync(join(this.#checkout.root, file), { throwIfNoEntry: false })
    return status === undefined || status.ctimeMs > this.#openedMs
  }

  #read(run: Run): readonly Pass[] {
    try {
      return JSON.parse(readFileSync(this.#pathOf(run), 'utf8'))
    } catch {
      return [] // The file is missing, or a power failure has truncated it.
    }
  }

  #pathOf(run: Run): string {
    return join(this.#directory, hash('sha256', run.name))
  }
}

interface FileFacts {
  readonly digest: string
  /** The words that could be names of environment variables. */
  readonly words: ReadonlySet<string>
}
