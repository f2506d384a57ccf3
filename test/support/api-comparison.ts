// Records the responses of a Docker API server, and compares the records of two servers field by
// field. IDs, times and addresses are replaced with placeholders first, because they always differ.

import { once } from 'node:events'
import { get } from 'node:http'
import { connect } from 'node:net'
import { createInterface } from 'node:readline'
import { type Answer, request } from './unix-http.ts'

/** Parsed JSON that a test reads without type checks. */
// biome-ignore lint/suspicious/noExplicitAny: responses are only compared
export type Json = any

/** The newest API version of the reference engine. */
const prefix = '/v1.45'

/**
 * The query parameters of the routes in Docker's specification. A recorder sends each parameter that
 * a request does not set as an empty parameter, as some clients do. Docker rejects an empty `type`
 * in /system/df and an empty `names` in /images/get, so those two are missing.
 */
const parameters: Readonly<Record<string, string>> = {
  'GET /containers/json': 'all limit size filters',
  'POST /containers/create': 'name platform',
  'POST /containers/prune': 'filters',
  'GET /containers/*/json': 'size',
  'GET /containers/*/top': 'ps_args',
  'GET /containers/*/logs': 'follow stdout stderr since until timestamps tail details',
  'GET /containers/*/stats': 'stream one-shot',
  'POST /containers/*/resize': 'h w',
  'POST /containers/*/start': 'detachKeys',
  'POST /containers/*/stop': 'signal t',
  'POST /containers/*/restart': 'signal t',
  'POST /containers/*/kill': 'signal',
  'POST /containers/*/rename': 'name',
  'POST /containers/*/attach': 'detachKeys logs stream stdin stdout stderr',
  'POST /containers/*/wait': 'condition',
  'DELETE /containers/*': 'v force link',
  'HEAD /containers/*/archive': 'path',
  'GET /containers/*/archive': 'path',
  'PUT /containers/*/archive': 'path noOverwriteDirNonDir copyUIDGID',
  'POST /exec/*/resize': 'h w',
  'GET /images/json': 'all filters shared-size digests',
  'POST /images/create': 'fromImage fromSrc repo tag message changes platform',
  'POST /images/*/tag': 'repo tag',
  'DELETE /images/*': 'force noprune',
  'POST /images/prune': 'filters',
  'POST /images/load': 'quiet',
  'GET /events': 'since until filters',
  'GET /volumes': 'filters',
  'DELETE /volumes/*': 'force',
  'POST /volumes/prune': 'filters',
  'GET /networks': 'filters',
  'GET /networks/*': 'verbose scope',
  'POST /networks/prune': 'filters',
}

export interface Ask {
  readonly query?: Readonly<Record<string, string | number | object>>
  readonly body?: unknown
  /** Converts the parsed response to the value that is compared. */
  readonly view?: (body: Json, answer: Answer) => unknown
}

/** Maps "STEP: path.of.a.field" to the field's value as JSON. */
export type Fields = ReadonlyMap<string, string>

export class Recorder {
  readonly socket: string
  readonly #steps = new Map<string, unknown>()
  readonly #names = new Map<string, string>()

  constructor(socket: string) {
    this.socket = socket
  }

  /** Sends a request such as "GET /info" without recording the response. */
  async send(line: string, { query = {}, body }: Ask = {}): Promise<Answer> {
    const [method = ''] = line.split(' ')
    return request({ socket: this.socket, method, path: urlOf(line, query), body })
  }

  /** Like `send`, but returns the parsed body, and throws if the request fails. */
  async must(line: string, ask: Ask = {}): Promise<Json> {
    const answer = await this.send(line, ask)
    if (answer.status >= 400) throw new Error(`${line}: ${answer.status} ${answer.body}`)
    return parseBody(answer)
  }

  /** Sends a request, records the response under the name of the step, and returns its body. */
  async ask(step: string, line: string, ask: Ask = {}): Promise<Json> {
    const answer = await this.send(line, ask)
    const body = parseBody(answer)
    const isViewed = ask.view !== undefined && answer.status < 400
    const type = answer.body === '' ? undefined : answer.headers['content-type']
    this.note(step, { status: answer.status, type, body: isViewed ? ask.view(body, answer) : body })
    return body
  }

  /**
   * Upgrades a connection as `attach` does, sends the input, and returns all output. The input is
   * closed when the output contains `awaited`.
   */
  async converse(line: string, ask: Ask, { input = '', awaited = '' } = {}): Promise<string> {
    const body = ask.body === undefined ? '' : JSON.stringify(ask.body)
    const socket = connect({ path: this.socket, allowHalfOpen: true })
    socket.setTimeout(30_000, () => socket.destroy(new Error(`${line}: timed out`)))
    socket.write(
      `POST ${urlOf(line, ask.query ?? {})} HTTP/1.1\r\nHost: engine\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n` +
        `Content-Type: application/json\r\nContent-Length: ${body.length}\r\n\r\n${body}`,
    )
    let [text, isSent] = ['', false]
    const output = (): string => text.slice(text.indexOf('\r\n\r\n') + 4)
    for await (const bytes of socket) {
      text += bytes
      if (!text.includes('\r\n\r\n')) continue
      if (!isSent && input !== '') socket.write(input)
      isSent = true
      if (output().includes(awaited) && !socket.writableEnded) socket.end()
    }
    return `${text.split('\r\n')[0]}\n${output()}`
  }

  /** Opens the event stream. The returned list grows until the stream is closed. */
  async followEvents(): Promise<{ readonly events: readonly Json[]; readonly close: () => void }> {
    const events: Json[] = []
    // With `since`, no event is lost if the engine subscribes after it has sent the headers.
    const path = urlOf('GET /events', { since: Date.now() / 1000 })
    const call = get({ socketPath: this.socket, path, agent: false })
    const [input] = await once(call, 'response')
    createInterface({ input })
      .on('line', (line) => events.push(JSON.parse(line)))
      .on('error', () => call.destroy())
    return { events, close: () => call.destroy() }
  }

  note(step: string, value: unknown): void {
    if (this.#steps.has(step)) throw new Error(`the step "${step}" has already been recorded`)
    this.#steps.set(step, value)
  }

  /** Gives a placeholder to a value that differs between servers, such as an ID. */
  name(value: string, name: string): void {
    this.#names.set(value, `<${name}>`)
    if (/^[0-9a-f]{64}$/.test(value)) this.#names.set(value.slice(0, 12), `<short ${name}>`)
  }

  /** Replaces a value with the text that the other server has in its place. */
  replace(value: string, text: string): void {
    this.#names.set(value, text)
  }

  /** Replaces IDs, times and addresses in a text. */
  normalize(text: string): string {
    let result = text
    for (const [value, name] of this.#names) result = result.replaceAll(value, name)
    for (const [pattern, name] of placeholders) result = result.replaceAll(pattern, name)
    return result
  }

  /** Returns the normalized fields of the steps whose names match. */
  fields(steps: RegExp): Fields {
    const fields = new Map<string, string>()
    const add = (key: string, value: unknown): void => {
      const isNested = typeof value === 'object' && value !== null
      const entries = isNested ? Object.entries(value) : []
      for (const [name, each] of entries) add(`${key}.${this.normalize(name)}`, each)
      if (entries.length > 0 || value === undefined) return
      const isVarying =
        key.endsWith('.execDuration') || (Number(value) > 0 && varyingNumbers.test(key))
      fields.set(key, isVarying ? '<number>' : this.normalize(JSON.stringify(value)))
    }
    for (const [step, value] of this.#steps) if (steps.test(step)) add(`${step}: `, value)
    return new Map([...fields].map(([key, value]) => [key.replace(': .', ': '), value]))
  }
}

const placeholders: readonly (readonly [RegExp, string])[] = [
  [/\b[0-9a-f]{64}\b/g, '<id>'],
  [/\b2\d{3}-\d\d-\d\dT[\d:.]+(Z|[+-][\d:]+)/g, '<time>'],
  [/\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b/g, '<uuid>'],
  [/(Less than a second|About a minute|\d+ (second|minute)s?)/g, '<duration>'],
  [/\b(10|172)(\.\d+){3}\b/g, '<address>'],
  [/\b[0-9a-f]{2}(:[0-9a-f]{2}){5}\b/g, '<mac>'],
]

/** The numbers of which only the sign is compared. */
const varyingNumbers =
  /\.(Created|time|timeNano|Pid|Size|SizeRw|SizeRootFs|LayersSize|SpaceReclaimed)$/

function urlOf(line: string, query: NonNullable<Ask['query']>): string {
  const [method, path = ''] = line.split(' ')
  const route = `${method} ${path.replace(/^(\/\w+)\/[^/]+/, '$1/*')}`
  const names = (parameters[line] ?? parameters[route])?.split(' ') ?? []
  const search = new URLSearchParams(names.map((name) => [name, '']))
  for (const [name, value] of Object.entries(query)) {
    search.set(name, typeof value === 'object' ? JSON.stringify(value) : String(value))
  }
  return `${prefix}${path}?${search}`
}

/** Parses JSON. The result for a stream of JSON lines is a list, unless there is only one line. */
function parseBody({ headers, body }: Answer): Json {
  if (!String(headers['content-type']).startsWith('application/json') || body === '') return body
  const lines = body.trim().split('\n')
  return JSON.parse(lines.length === 1 ? body : `[${lines.join(',')}]`)
}

/** An intended difference. A field that does not exist has the value "absent". */
export interface Exception {
  /** Matches the step and the path of the field. */
  readonly key: RegExp
  readonly docker?: RegExp
  readonly skep?: RegExp
  readonly reason: string
}

/** Returns the differences that no exception explains, and the exceptions that explain nothing. */
export function compareFields(
  { docker, skep }: { readonly docker: Fields; readonly skep: Fields },
  exceptions: readonly Exception[],
): { readonly unexplained: readonly string[]; readonly unused: readonly string[] } {
  const unused = new Set(exceptions)
  const unexplained: string[] = []
  for (const key of new Set([...docker.keys(), ...skep.keys()])) {
    const [theirs = 'absent', ours = 'absent'] = [docker.get(key), skep.get(key)]
    if (theirs === ours) continue
    const found = exceptions.find(
      (each) =>
        each.key.test(key) &&
        each.docker?.test(theirs) !== false &&
        each.skep?.test(ours) !== false,
    )
    if (found === undefined) unexplained.push(`${key}: Docker ${theirs}, Skep ${ours}`)
    else unused.delete(found)
  }
  return { unexplained, unused: [...unused].map(({ key }) => String(key)) }
}
