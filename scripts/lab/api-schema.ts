// Extracts from Docker's API specification the parts that tests need to validate responses: the
// routes that Skep implements and the definitions that they refer to. Descriptions and examples are
// dropped.
//
//   node scripts/lab/api-schema.ts docker-engine-api-v1.41.yaml
//
// The specification comes from moby (docs/api/v1.41.yaml, Apache License 2.0).

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parse } from 'yaml'

const target = join(import.meta.dirname, '../../test/support/api-schema.json')
const ours =
  /^\/(swarm|nodes|services|tasks|secrets|configs|networks|events|info|_ping|version|distribution)\b/
const verbs = new Set(['get', 'head', 'post', 'delete'])
/** Schema keywords that do not affect validation. */
const prose = new Set(['description', 'example', 'title', 'default', 'x-go-name', 'externalDocs'])

interface Document {
  readonly info: { readonly version: string }
  readonly paths: Readonly<Record<string, Readonly<Record<string, Operation>>>>
  readonly definitions: Readonly<Record<string, unknown>>
}

interface Operation {
  readonly responses: Readonly<Record<string, { readonly schema?: unknown }>>
}

const [source] = process.argv.slice(2)
if (source === undefined) throw new Error('usage: scripts/lab/api-schema.ts DOCUMENT.yaml')
const document = parse(readFileSync(source, 'utf8')) as Document
const routes = Object.fromEntries(
  Object.entries(document.paths)
    .filter(([path]) => ours.test(path))
    .flatMap(([path, operations]) =>
      Object.entries(operations)
        .filter(([verb]) => verbs.has(verb))
        .map(([verb, operation]) => [`${verb.toUpperCase()} ${path}`, answersOf(operation)]),
    ),
)
const definitions: Record<string, unknown> = {}
collect(routes)
const lines = (value: object): string =>
  Object.entries(value)
    .toSorted(([a], [b]) => (a < b ? -1 : 1))
    .map(([key, each]) => `    ${JSON.stringify(key)}: ${JSON.stringify(each)}`)
    .join(',\n')
writeFileSync(
  target,
  `{
  "source": "moby, docs/api/v${document.info.version}.yaml (Apache License 2.0), by scripts/lab/api-schema.ts",
  "routes": {\n${lines(routes)}\n  },
  "definitions": {\n${lines(definitions)}\n  }
}\n`,
)

/** Maps each status code to the schema of its response, or to null if the response has no body. */
function answersOf(operation: Operation): unknown {
  const answers = Object.entries(operation.responses)
  return Object.fromEntries(answers.map(([status, { schema }]) => [status, bare(schema) ?? null]))
}

/**
 * Returns the schema without its documentation keywords. A property that has the same name as such
 * a keyword is kept.
 */
function bare(schema: unknown, isNames = false): unknown {
  if (Array.isArray(schema)) return schema.map((each) => bare(each))
  if (typeof schema !== 'object' || schema === null) return schema
  const entries = Object.entries(schema).filter(([key]) => isNames || !prose.has(key))
  return Object.fromEntries(
    entries.map(([key, value]) => [key, bare(value, !isNames && key === 'properties')]),
  )
}

/** Adds all definitions that the value refers to. */
function collect(value: unknown): void {
  if (typeof value !== 'object' || value === null) return
  for (const [key, each] of Object.entries(value)) {
    if (key !== '$ref' || typeof each !== 'string') collect(each)
    else {
      const name = each.replace('#/definitions/', '')
      if (name in definitions) continue
      definitions[name] = bare(document.definitions[name])
      collect(definitions[name])
    }
  }
}
