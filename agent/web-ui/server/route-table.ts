// Lists every route of the web UI with the schema of its input. The server finds routes only here, and
// gives a handler only the checked input. ../browser/protocol.ts describes the responses.

import { readJson } from '../../../core/base/json.ts'
import { limits } from '../../../core/base/limits.ts'
import {
  invalid,
  list,
  optional,
  type Reader,
  refine,
  type Schema,
  type Shape,
  struct,
  text,
  withDefault,
} from '../../../net/wire/check.ts'
import { excerptsMax } from '../browser/details.ts'
import { paths, skippedLinesMax } from '../browser/protocol.ts'
import { isVolumeName, namePattern, parseAction } from './actions.ts'

export type RouteName = keyof typeof paths
export type InputOf<Name extends RouteName> = ReturnType<(typeof rows)[Name]['read']>

export interface RouteRow<Input = unknown> {
  /** The input of GET is its query, and the input of POST is the JSON object in its body. */
  readonly method: 'GET' | 'POST'
  /** The names of the input's fields. Other fields are ignored. */
  readonly fields: readonly string[]
  /** Throws `bad-request`. */
  readonly read: Reader<Input>
  /** The limit of concurrent requests. At the permanent address, it applies to each session. */
  readonly atOnceMax: number
}

/** The limit of a request's body, and thus of any text in it. */
export const bodyBytesMax = 4_096
/** The API accepts times with up to 12 digits of seconds. */
const timeMsMax = 999e12
/** The longest command of `wordsOf` has six words. */
const wordsMax = 16

const anyText = text(bodyBytesMax)
const name = matching('a valid name or ID', (value) => namePattern.test(value))
const volume = matching('the name of a volume or the path of a directory', isVolumeName)
const names = withDefault<readonly string[]>(
  (value, field) =>
    list(name, excerptsMax)(anyText(value, field).split(',').filter(Boolean), field),
  [],
)
const action = refine(list(anyText, wordsMax), parseAction)
const actionInJson = json(action)
const domain = withDefault(anyText, '')
const volumeFilter = { volume: optional(volume), node: optional(name) }

const rows = {
  // The static files need no session.
  page: row('GET', {}),
  style: row('GET', {}),
  script: row('GET', {}),
  // Only `agent ui` has the first route, and only the permanent address has the other two. There, all
  // users share these routes, so the limit is on each client's connections instead.
  key: row('POST', { secret: anyText }),
  login: row('POST', { key: anyText }, Infinity),
  logout: row('POST', {}, Infinity),
  // The remaining routes need a session.
  stream: row(
    'GET',
    { logs: optional(name), node: optional(name), service: optional(name) },
    limits.uiStreamsMax,
  ),
  history: row('GET', { service: optional(name), node: optional(name) }),
  ports: row('GET', { service: name }),
  config: row('GET', { service: name }),
  schedules: row('GET', {}),
  stacks: row('GET', {}),
  revisions: row('GET', { stack: name }),
  volumes: row('GET', volumeFilter),
  sizes: row('GET', volumeFilter),
  backups: row('GET', { volume, node: optional(name) }),
  stateBackup: row('GET', {}),
  domains: row('GET', {}),
  requests: row('GET', { domain }),
  nodeLabels: row('GET', { node: name }),
  agentLog: row('GET', { node: name }),
  lastLines: row('GET', { services: names, crashed: names }),
  accessKeys: row('GET', {}),
  audit: row('GET', {}),
  preview: row('GET', { words: actionInJson }),
  log: row(
    'GET',
    {
      service: name,
      node: optional(name),
      since: optional(decimal(timeMsMax)),
      until: optional(decimal(timeMsMax)),
      skip: withDefault(decimal(skippedLinesMax), 0),
      all: optional(anyText),
    },
    limits.uiCommandsMax,
  ),
  run: row('POST', { words: action }, limits.uiCommandsMax),
}

/** The path of each route is `paths[name]`. */
export const routeTable: { readonly [Name in RouteName]: RouteRow<InputOf<Name>> } = rows

export const routeNames: readonly RouteName[] = Object.keys(rows).filter(
  (key): key is RouteName => key in paths,
)

export function findRoute(method: string | undefined, path: string): RouteName | undefined {
  return routeNames.find((each) => paths[each] === path && routeTable[each].method === method)
}

function row<Input>(
  method: RouteRow['method'],
  shape: { readonly [Field in keyof Input]: Schema<Input[Field]> } & NoInfer<Shape<Input>>,
  atOnceMax: number = limits.uiRequestsMax,
): RouteRow<Input> {
  return { method, fields: Object.keys(shape), read: struct<Input>('body', shape), atOnceMax }
}

function matching(expected: string, isValid: (value: string) => boolean): Schema<string> {
  return (value, field) => {
    const given = anyText(value, field)
    if (isValid(given)) return given
    throw invalid(field, `must be ${expected}, is ${JSON.stringify(given)}`)
  }
}

function decimal(max: number): Schema<number> {
  const isValid = (value: string): boolean => /^\d+$/.test(value) && Number(value) <= max
  return refine(matching(`a number from 0 to ${max}`, isValid), Number)
}

/** A string that contains a value of `schema` as JSON. */
export function json<T>(schema: Schema<T>): Schema<T> {
  return (value, field) => {
    try {
      return schema(readJson(anyText(value, field)), field)
    } catch (error) {
      throw error instanceof SyntaxError ? invalid(field, 'must be valid JSON') : error
    }
  }
}
