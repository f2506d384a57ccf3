// Converts the chunks that esbuild's code splitting produces into scripts for agent/executable.ts.
//
// esbuild can split only into ES modules, which a single executable cannot import. Its own conversion
// to CommonJS reads every imported name through a getter, which costs memory and time, so this file
// rewrites the few kinds of statements that esbuild generates:
//
//   import{a,b as c}from"./x.js";   ->   const{a,b:c}=require("./x.js");
//   export{a,b as c};               ->   module.exports={a,c:b};
//
// An importer therefore gets a copy of each binding, so modules must not export variables that change.

import { Script } from 'node:vm'

const importPattern = /\bimport(?:(?:\* ?as)? ([\w$]+)[ ,])?(\{[\w$, ]*\})?(?:from)?("[^"]+");/g
const exportPattern = /\bexport(?:\{([\w$, ]*)\}| default ([\w$]+\(\)));\s*$/
const renamePattern = /([\w$]+) as ([\w$]+)/g

/**
 * Returns the chunk as a function expression. `importCount` is the number of import statements that
 * esbuild reports for the chunk. Throws if the chunk has a form that this file does not handle.
 */
export function scriptOfChunk(name: string, code: string, importCount: number): string {
  const foundCount = code.match(importPattern)?.length ?? 0
  if (foundCount !== importCount) {
    throw new Error(`build: ${name} has ${importCount} imports, but ${foundCount} were recognized`)
  }
  const body = code
    .replace(importPattern, (_, whole?: string, names?: string, path?: string) => {
      const targets = [whole, names?.replace(renamePattern, '$1:$2')].filter(Boolean)
      const declarations = targets.map((target) => `const ${target}=require(${path});`)
      return declarations.join('') || `require(${path});`
    })
    .replace(exportPattern, (_, names?: string, value?: string) => {
      // The default export is the value of a CommonJS package, which the importer wraps again.
      return `module.exports=${value ?? `{${names?.replace(renamePattern, '$2:$1')}}`};`
    })
  const script = `(function (exports, require, module) {"use strict";${body}\n})`
  // Compiling the script rejects any import or export statement that is left.
  new Script(script, { filename: name })
  return script
}
