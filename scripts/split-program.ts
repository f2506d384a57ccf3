// One program as two bundles, so that a run which needs only the first does not pay for the second: V8 makes an object
// for each function of a bundle before any of them runs.
//
//   first    the files that the roots import, and those that these import, without `await import()`
//   second   all the others
//
// Each file is in one of them, so a class or a cache exists once. A bundle asks for a file of the other by
// `require('NAME:PATH')`, and exports `files`, a function for each path that the other asks for.

import { join, relative } from 'node:path'
import { type BuildOptions, build, type Metafile } from 'esbuild'

export interface Split {
  /** Where paths begin. */
  readonly root: string
  /** The program's entry first. */
  readonly roots: readonly [string, ...string[]]
  readonly names: readonly [first: string, second: string]
}

/** For each of the two names, what esbuild is to be told in place of an entry point. */
export async function splitProgram(
  { root, roots, names }: Split,
  options: BuildOptions,
): Promise<ReadonlyMap<string, BuildOptions>> {
  const whole = await build({ ...options, entryPoints: [roots[0]], write: false, metafile: true })
  const { inputs } = whole.metafile
  const first = importedBy(roots, inputs)
  const nameOf = (path: string): string => names[first.has(path) ? 0 : 1]
  const optionsOf = (name: string): BuildOptions => {
    const asked = Object.entries(inputs)
      .filter(([path]) => nameOf(path) !== name)
      .flatMap(([, { imports }]) => imports.map(({ path }) => path))
    const paths = [...new Set([roots[0], ...asked])].filter(
      (path) => path in inputs && nameOf(path) === name,
    )
    const rows = paths.map((path) => `'${path}': () => require('./${path}')`)
    const leaveOut = (path: string) =>
      path in inputs && nameOf(path) !== name
        ? { path: `${nameOf(path)}:${path}`, external: true }
        : undefined
    return {
      stdin: { contents: `exports.files = { ${rows.join(', ')} }`, resolveDir: root },
      plugins: [
        {
          name: 'split',
          setup: ({ onResolve }) =>
            onResolve({ filter: /^\..*\.ts$/ }, ({ resolveDir, path }) =>
              leaveOut(relative(root, join(resolveDir, path))),
            ),
        },
      ],
    }
  }
  return new Map(names.map((name) => [name, optionsOf(name)]))
}

function importedBy(roots: readonly string[], inputs: Metafile['inputs']): ReadonlySet<string> {
  const found = new Set(roots)
  for (const path of found) {
    const input = inputs[path]
    if (input === undefined) throw new Error(`build: ${path} is no part of ${roots[0]}`)
    for (const { path: next, kind, external } of input.imports) {
      if (kind !== 'dynamic-import' && external !== true) found.add(next)
    }
  }
  return found
}
