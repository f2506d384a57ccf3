// One program as several bundles, so that a run pays only for those that it needs: V8 makes an object for each function
// of a bundle, and reads all of its code cache, before any of it runs.
//
//   each part   the files that its roots import, and those that these import, without `await import()`;
//               but for those of a part before it
//   the rest    all the others
//
// Each file is in one of them, so a class or a cache exists once. A bundle asks for a file of another by
// `require('NAME:PATH')`, and exports `files`, a function for each path that others ask for.

import { join, relative } from 'node:path'
import { type BuildOptions, build, type Metafile, type Plugin } from 'esbuild'

export interface Split {
  /** Where paths begin. */
  readonly root: string
  readonly entry: string
  /** The roots of each part, by its name. */
  readonly parts: Readonly<Record<string, readonly string[]>>
  readonly restName: string
}

/** For each name, what esbuild is to be told in place of an entry point. */
export async function splitProgram(
  { root, entry, parts, restName }: Split,
  options: BuildOptions,
): Promise<ReadonlyMap<string, BuildOptions>> {
  const whole = await build({ ...options, entryPoints: [entry], write: false, metafile: true })
  const { inputs } = whole.metafile
  const reached = Object.entries(parts).map(([name, roots]) => {
    return { name, paths: importedBy(roots, inputs) }
  })
  const nameOf = (path: string): string =>
    reached.find(({ paths }) => paths.has(path))?.name ?? restName
  const crossing = Object.entries(inputs).flatMap(([from, { imports }]) =>
    imports
      .map(({ path }) => path)
      .filter((path) => path in inputs && nameOf(path) !== nameOf(from)),
  )
  const asked = [...new Set([entry, ...crossing])]
  const exported = await exportsOf(asked, root)
  const optionsOf = (name: string): BuildOptions => {
    const own = asked.filter((path) => nameOf(path) === name)
    const rows = own.map((path) => `'${path}': () => require('exports:${path}')`)
    const leaveOut = (path: string) =>
      path in inputs && nameOf(path) !== name
        ? { path: `${nameOf(path)}:${path}`, external: true }
        : undefined
    const split: Plugin = {
      name: 'split',
      setup: ({ onResolve }) =>
        onResolve({ filter: /^\..*\.ts$/ }, ({ resolveDir, path }) =>
          leaveOut(relative(root, join(resolveDir, path))),
        ),
    }
    return {
      stdin: { contents: `exports.files = { ${rows.join(', ')} }`, resolveDir: root },
      plugins: [split, lateExports(exported, root)],
    }
  }
  return new Map([...Object.keys(parts), restName].map((name) => [name, optionsOf(name)]))
}

function importedBy(roots: readonly string[], inputs: Metafile['inputs']): ReadonlySet<string> {
  const found = new Set(roots)
  for (const path of found) {
    const input = inputs[path]
    if (input === undefined) throw new Error(`build: ${path} is no part of the commands`)
    for (const { path: next, kind, external } of input.imports) {
      if (kind !== 'dynamic-import' && external !== true) found.add(next)
    }
  }
  return found
}

/** The names that each of these files exports. */
async function exportsOf(
  paths: readonly string[],
  root: string,
): Promise<ReadonlyMap<string | undefined, readonly string[]>> {
  const { metafile } = await build({
    absWorkingDir: root,
    entryPoints: [...paths],
    format: 'esm',
    outdir: 'unwritten',
    write: false,
    metafile: true,
  })
  return new Map(Object.values(metafile.outputs).map((file) => [file.entryPoint, file.exports]))
}

/** `exports:PATH` makes the object of a file's exports when it is asked for; esbuild would make all at the start. */
function lateExports(exported: Awaited<ReturnType<typeof exportsOf>>, root: string): Plugin {
  const namespace = 'exports'
  return {
    name: namespace,
    setup: ({ onResolve, onLoad }) => {
      onResolve({ filter: /^exports:/ }, ({ path }) => ({
        namespace,
        path: path.split(':')[1] ?? '',
      }))
      onLoad({ filter: /./, namespace }, ({ path }) => {
        const names = exported.get(path) ?? []
        const getters = names.map((name) => `get ${name}() { return ${name} }`)
        const contents = `import { ${names} } from './${path}'; module.exports = { ${getters} }`
        return { contents, resolveDir: root }
      })
    },
  }
}
