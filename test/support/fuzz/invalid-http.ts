// Generates invalid requests from a seed for every route of the agent and its built-in engine.
// Bodies, queries and headers are almost valid, and some messages are truncated, have the wrong
// length or are not HTTP at all. Some clients disconnect early or never read the response.

import { connect, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { engineRoutes } from '../../../agent/api/embedded/routes.ts'
import { routes } from '../../../agent/api/routes.ts'
import { below, type Random } from '../../../core/base/random.ts'
import { request } from '../unix-http.ts'
import { chance, corrupt, corruptBytes, corruptLeaf, odd, pick } from './corrupt.ts'
import { goodBodies } from './good-bodies.ts'

/** The parts of a request that can be invalid. */
const faults = ['path', 'query', 'body', 'head', 'bytes', 'manner', 'all', 'none'] as const
type Fault = (typeof faults)[number]

const all = [...routes, ...engineRoutes].map(({ method, path }) => ({ method, path }))
/** These routes interrupt the other routes or destroy their state, so they are requested rarely. */
const rare = new Set([
  '/swarm/leave',
  '/skep/restore',
  '/swarm/join',
  '/skep/recover',
  '/skep/restart',
])

/**
 * The objects that exist from the start, keyed by the first path segment. All other objects are
 * created by the requests.
 */
const known: Readonly<Record<string, string>> = {
  containers: 'talk',
  services: 'web',
  networks: 'net',
  images: 'shell:1',
  nodes: 'self',
}
const madeMax = 20

const queryNames = [
  ...['all', 'size', 'limit', 'filters', 'since', 'until', 'tail', 'timestamps', 'details'],
  ...['stdout', 'stderr', 'stdin', 'stream', 'logs', 'one-shot', 'force', 'v', 't', 'signal'],
  ...['name', 'path', 'fromImage', 'fromSrc', 'repo', 'tag', 'changes', 'message', 'platform'],
  ...['names', 'h', 'w', 'ps_args', 'condition', 'noOverwriteDirNonDir', 'copyUIDGID', 'status'],
  ...['registryAuthFrom', 'rollback', 'verbose', 'insertDefaults', 'quiet', 'link', 'follow'],
]
const filterNames = [
  ...['id', 'name', 'label', 'label!', 'status', 'ancestor', 'before', 'since', 'exited', 'health'],
  ...['network', 'volume', 'type', 'event', 'container', 'driver', 'scope', 'dangling'],
  ...['reference', 'until', 'desired-state', 'node', 'service', 'mode', 'membership', 'role'],
]

/** The client abandons a streaming response after this time. */
const answerMsMax = 400

function oddText(random: Random, lengthMax: number): string {
  const value = pick(random, odd)
  return (typeof value === 'string' ? value : JSON.stringify(value)).slice(0, lengthMax)
}

function nameFor(random: Random, kind: string): string {
  return (chance(random, 3) ? undefined : known[kind]) ?? `new-${below(random, madeMax)}`
}

function pathOf(random: Random, path: string, isWrong: boolean): string {
  const kind = path.split('/')[1] ?? ''
  if (isWrong && chance(random, 4)) return `/${oddText(random, 300).replaceAll(/[\s\0]/g, '')}`
  return path.replaceAll(/\{[^}]+\}/g, () => {
    if (!isWrong) return encodeURIComponent(nameFor(random, kind))
    const text = oddText(random, 300)
    return chance(random, 2) ? text.replaceAll(/\s/g, '') : encodeURIComponent(text.toWellFormed())
  })
}

function queryOf(random: Random, isWrong: boolean): URLSearchParams {
  const query = new URLSearchParams({ stdout: '1', path: '/etc/passwd' })
  for (let left = below(random, 4); left > 0; left--) {
    const name = pick(random, queryNames)
    const usual = pick(random, ['1', '0', 'true', `new-${below(random, madeMax)}`, '/tmp', '10'])
    const value = isWrong ? oddText(random, 2_000).toWellFormed() : usual
    query.append(name, name === 'filters' ? filtersOf(random, isWrong) : value)
  }
  return query
}

function filtersOf(random: Random, isWrong: boolean): string {
  const value = isWrong ? oddText(random, 2_000) : pick(random, ['web', 'talk', 'running', 'a=b'])
  const form = pick(random, [[value], { [value]: true }, ...(isWrong ? [value, [[1]]] : [])])
  return JSON.stringify({ [pick(random, filterNames)]: form })
}

function bodyOf(random: Random, good: unknown, isWrong: boolean): string {
  if (isWrong && chance(random, 20)) return oddText(random, 2_000)
  if (isWrong && chance(random, 100)) return '['.repeat(200_000)
  const wrong = chance(random, 3) ? corrupt(random, good, pick(random, [8, 50])) : undefined
  const value = isWrong ? (wrong ?? corruptLeaf(random, good)) : good
  const json = JSON.stringify(value).replace(
    '"Name":"new"',
    `"Name":"new-${below(random, madeMax)}"`,
  )
  return isWrong && chance(random, 15) ? json.slice(0, below(random, json.length + 1)) : json
}

function headersOf(random: Random, isWrong: boolean): readonly string[] {
  if (!isWrong) return []
  const auth = Buffer.from(oddText(random, 2_000)).toString('base64')
  return pick(random, [
    [`X-Registry-Auth: ${auth}`],
    ['Expect: 100-continue'],
    ['Trailer: X-Sum'],
    ['Connection: Upgrade', `Upgrade: ${pick(random, ['tcp', 'h2c', 'x'])}`],
    [`${oddText(random, 60)}: x`],
    [`X-Long: ${'y'.repeat(below(random, 100_000))}`],
    ['Content-Length: 7'],
    ['Transfer-Encoding: gzip'],
  ])
}

/** The bytes of one request, and the behaviour of its client. */
interface WrongRequest {
  readonly line: string
  readonly bytes: Buffer
  readonly manner: Manner
}

type Manner = 'waits' | 'leaves' | 'stops' | 'half-closes' | 'deaf' | 'twice'
const manners: readonly Manner[] = ['leaves', 'stops', 'half-closes', 'deaf', 'twice']

/**
 * Builds a request. `details` holds values that some routes need from the agent: an object version
 * or an exec ID.
 */
function makeRequest(
  random: Random,
  details: {
    readonly route: (typeof all)[number]
    readonly version: string
    readonly exec: string
  },
): WrongRequest {
  const { route, version, exec } = details
  const fault: Fault = pick(random, faults)
  const isWrong = (part: Fault): boolean => fault === part || (fault === 'all' && chance(random, 3))
  const { method } = route
  const query = queryOf(random, isWrong('query'))
  if (version !== '' && !isWrong('query')) query.set('version', version)
  const path = exec !== '' && !isWrong('path') ? route.path.replace('{id}', exec) : route.path
  const prefix = isWrong('path') ? pick(random, ['/v1.24', '/v9.9', '/v1.', '/v']) : ''
  const line = `${method} ${prefix}${pathOf(random, path, isWrong('path'))}?${query}`
  const good = goodBodies[`${method} ${route.path}`]
  const body =
    good === undefined && !isWrong('body') ? '' : bodyOf(random, good ?? {}, isWrong('body'))
  const type = isWrong('head') ? pick(random, ['text/plain', '', '/', 'a/b;c']) : 'application/json'
  const isUpgrade = /attach|start/.test(route.path) && chance(random, 2)
  const isChunked = chance(random, 8)
  const head = [
    ...[`${line} HTTP/1.1`, 'Host: docker', `Content-Type: ${type}`],
    ...(isUpgrade ? ['Connection: Upgrade', 'Upgrade: tcp'] : []),
    isChunked ? 'Transfer-Encoding: chunked' : `Content-Length: ${Buffer.byteLength(body)}`,
    ...headersOf(random, isWrong('head')),
  ]
  const size = Buffer.byteLength(body).toString(16)
  const chunks = body === '' ? '0\r\n\r\n' : `${size}\r\n${body}\r\n0\r\n\r\n`
  const bytes = Buffer.from(`${head.join('\r\n')}\r\n\r\n${isChunked ? chunks : body}`)
  return {
    line: line.slice(0, 300),
    bytes: isWrong('bytes') ? corruptBytes(random, bytes) : bytes,
    manner: isWrong('manner') ? pick(random, manners) : 'waits',
  }
}

/**
 * Fetches the version or exec ID that the route needs to pass validation. A value that is
 * unavailable is ''.
 */
async function detailsFor(
  socket: string,
  route: (typeof all)[number],
): Promise<{ readonly version: string; readonly exec: string }> {
  const ask = async (method: string, path: string, body?: unknown): Promise<string> => {
    const answer = await request({ socket, method, path, body, timeoutMs: 1_000 }).catch(
      () => undefined,
    )
    return answer?.body ?? ''
  }
  const [, kind = ''] = route.path.split('/')
  if (kind === 'exec') {
    const made = await ask(
      'POST',
      '/containers/talk/exec',
      goodBodies['POST /containers/{id}/exec'],
    )
    return { version: '', exec: /[0-9a-f]{64}/.exec(made)?.[0] ?? '' }
  }
  if (!/^\/(nodes|services|swarm)\/.*update$/.test(route.path)) return { version: '', exec: '' }
  const found = await ask('GET', kind === 'swarm' ? '/swarm' : `/${kind}/${known[kind]}`)
  return { version: /"Version":\{"Index":(\d+)/.exec(found)?.[1] ?? '', exec: '' }
}

/** Sends one invalid request, and returns its request line and the first bytes of the response. */
export async function sendInvalidRequest(
  socketPath: string,
  random: Random,
  omittedPath?: string,
): Promise<{ readonly line: string; readonly answer: string }> {
  const candidates = all.filter(({ path }) => path !== omittedPath)
  let route = pick(random, candidates)
  if (rare.has(route.path) && !chance(random, 20)) route = pick(random, candidates)
  const wrong = makeRequest(random, { route, ...(await detailsFor(socketPath, route)) })
  const socket = connect({ path: socketPath, allowHalfOpen: true })
  return { line: wrong.line, answer: await converse(socket, wrong, random) }
}

async function converse(
  socket: Socket,
  { bytes, manner }: WrongRequest,
  random: Random,
): Promise<string> {
  let answer = ''
  const over = Promise.withResolvers<void>()
  socket
    .on('error', () => socket.destroy())
    .on('close', over.resolve)
    .on('end', over.resolve)
  if (manner !== 'deaf') {
    socket.on('data', (chunk: Buffer) => {
      if (answer.length < 100_000) answer += chunk.toString('latin1')
      if (isWhole(answer)) over.resolve()
    })
  }
  const whole = manner === 'twice' ? Buffer.concat([bytes, bytes]) : bytes
  const sent = manner === 'stops' ? whole.subarray(0, below(random, whole.length)) : whole
  const cut = below(random, sent.length + 1)
  socket.write(sent.subarray(0, cut))
  socket.write(sent.subarray(cut))
  if (manner === 'half-closes') socket.end()
  const isPatient = manner === 'waits' || manner === 'half-closes' || manner === 'twice'
  const late = new AbortController()
  const waiting = sleep(isPatient ? answerMsMax : below(random, 20), undefined, late)
  await Promise.race([over.promise, waiting.catch(() => undefined)])
  late.abort()
  socket.destroy()
  return answer.slice(0, 2_000)
}

function isWhole(answer: string): boolean {
  const end = answer.indexOf('\r\n\r\n')
  const length = /content-length: (\d+)/i.exec(answer.slice(0, Math.max(0, end)))?.[1]
  return end > 0 && length !== undefined && answer.length >= end + 4 + Number(length)
}
