// Validates responses against Docker's API specification. Every field of a response must be defined
// there, and must have the right type and an allowed value. This file also lists the fields that a
// real Swarm sends although the specification omits them.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'

interface Schema {
  readonly $ref?: string
  readonly type?: string
  readonly format?: string
  readonly enum?: readonly unknown[]
  readonly required?: readonly string[]
  readonly properties?: Readonly<Record<string, Schema>>
  readonly additionalProperties?: Schema | boolean
  readonly items?: Schema
  readonly allOf?: readonly Schema[]
  readonly 'x-nullable'?: boolean
}

interface ApiDocument {
  /**
   * Maps a route such as "GET /nodes/{id}" and a status code to a schema, or to null for a response
   * without a body.
   */
  readonly routes: Readonly<Record<string, Readonly<Record<string, Schema | null>>>>
  readonly requests: Readonly<Record<string, Readonly<Record<string, string>>>>
  readonly definitions: Readonly<Record<string, Schema>>
}

const { routes, requests, definitions } = JSON.parse(
  readFileSync(join(import.meta.dirname, 'api-schema.json'), 'utf8'),
) as ApiDocument

/** Maps the fields of a route's request to their types. In a path, "0" is an item and "*" is any key. */
export function requestFields(route: string): Readonly<Record<string, string>> {
  const fields = requests[route]
  if (fields === undefined) throw new Error(`${route}: no request in the document`)
  return fields
}

export const documentedRoutes: readonly string[] = Object.keys(routes)

/**
 * The fields that a real Swarm (20.10.24, API 1.41) returns although the specification omits them.
 * The paths have no array indexes.
 */
const undocumented = [
  // These are Skep's own fields (see docs/api.md).
  /^(\[\]\.)?(Agent|Machine|IsUntrusted|ManagerStatus\.IsNonVoter)$/,
  /^(\[\]\.)?Status\.(FailedHealthCheck|ImageDownload|PortWarnings)$/,
  /^(\[\]\.)?PreviousSpec$/,
  /^(\[\]\.)?Status\.PortStatus$/,
  /^(\[\]\.)?NetworksAttachments\[\]\.Network\./,
  /^(status|id|from)$/,
  // The specification spells this field HealthCheck. Docker reads both spellings and writes
  // Healthcheck.
  /\bContainerSpec\.Healthcheck$/,
  /^Warnings$/,
  // Services appears only with `verbose=true`.
  /^Services$/,
  // Engines with API 1.48 or later return this field for every requested version.
  /^(\[\]\.)?EnableIPv4$/,
  // API 1.52 added this field to networks.
  /^Status$/,
  // The execution driver was configurable before API 1.25.
  /^ExecutionDriver$/,
  // The specification spells this field Id for secrets and configs.
  /^ID$/,
]
const undocumentedValues = ['rollback_started', 'rollback_paused', 'rollback_completed']
const undocumentedStatuses = [
  'POST /swarm/unlock 409',
  'DELETE /networks/{id} 400',
  'DELETE /nodes/{id} 400',
]

/**
 * Returns one line for each violation in a response, such as "Spec.Name: number instead of string".
 */
export function checkAnswer(
  route: string,
  answer: { readonly status: number; readonly body: string },
): readonly string[] {
  const statuses = routes[route]
  if (statuses === undefined) return [`${route}: not in the document`]
  if (undocumentedStatuses.includes(`${route} ${answer.status}`)) return []
  const schema = statuses[answer.status]
  if (schema === undefined) return [`${route}: status ${answer.status} is not in the document`]
  if (schema === null)
    return answer.body === '' ? [] : [`${route}: the response must not have a body`]
  if (schema.type === 'string' && !answer.body.startsWith('"')) return []
  const documents = route === 'GET /events' ? answer.body.trim().split('\n') : [answer.body]
  return documents.flatMap((document) => checkValue(JSON.parse(document), schema, ''))
}

function checkValue(value: unknown, given: Schema, path: string): readonly string[] {
  const schema = resolve(given)
  if (value === null || value === undefined) {
    // Go encodes empty lists and maps as null, regardless of the specification.
    const isEmpty = schema.type === 'array' || schema.type === 'object' || given['x-nullable']
    return isEmpty ? [] : [`${path}: null instead of ${schema.type}`]
  }
  const found = typeOf(value)
  const wanted = schema.type ?? 'object'
  if (found !== wanted && !(found === 'integer' && wanted === 'number')) {
    return [`${path}: ${found} instead of ${wanted}`]
  }
  const values = schema.enum?.concat(undocumentedValues)
  if (values !== undefined && !values.includes(value)) {
    return [`${path}: ${JSON.stringify(value)} is not one of ${values.join(', ')}`]
  }
  if (schema.format === 'dateTime' && !/^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d/.test(String(value))) {
    return [`${path}: ${JSON.stringify(value)} is not a timestamp`]
  }
  if (Array.isArray(value)) {
    const items = schema.items ?? {}
    return value.flatMap((each, index) => checkValue(each, items, `${path}[${index}]`))
  }
  return typeof value === 'object' ? checkFields(value, schema, path) : []
}

function checkFields(value: object, schema: Schema, path: string): readonly string[] {
  const { properties = {}, additionalProperties: others = schema.properties === undefined } = schema
  const missing = (schema.required ?? []).filter((name) => !(name in value) && name !== 'Id')
  return [
    ...missing.map((name) => `${path}.${name}: missing`),
    ...Object.entries(value).flatMap(([name, each]) => {
      const at = path === '' ? name : `${path}.${name}`
      const known = properties[name]
      if (known !== undefined) return checkValue(each, known, at)
      if (others === true || isUndocumented(at)) return []
      return others === false ? [`${at}: not in the document`] : checkValue(each, others, at)
    }),
  ]
}

function isUndocumented(path: string): boolean {
  const place = path.replaceAll(/\[\d+\]/g, '[]')
  return undocumented.some((pattern) => pattern.test(place))
}

/** Follows references and merges the parts of `allOf` into one schema. */
function resolve(schema: Schema): Schema {
  if (schema.$ref !== undefined) {
    const name = schema.$ref.replace('#/definitions/', '')
    const target = definitions[name]
    if (target === undefined) throw new Error(`no definition of ${name}`)
    return resolve(target)
  }
  if (schema.allOf === undefined) return schema
  const parts = schema.allOf.map(resolve)
  const [only] = parts
  if (parts.length === 1 && only !== undefined) return only
  return {
    type: 'object',
    properties: Object.assign({}, ...parts.map(({ properties }) => properties)),
    required: parts.flatMap(({ required = [] }) => required),
  }
}

function typeOf(value: unknown): string {
  if (Array.isArray(value)) return 'array'
  return Number.isInteger(value) ? 'integer' : typeof value
}
