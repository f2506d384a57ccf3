// Sends wrong requests to every route of the API and of the web UI, with each role. Each caller first
// sends the route's valid sample, which must reach the handler. A fixed number of corruptions of that
// sample follows (test/support/fuzz/routes).
//
// SEED=N selects the seed. ROUTES=PATTERN visits only the matching routes, with the same corruptions
// as in a full run. FAULTS=N sets the number of corruptions for each route and caller.

import { hash } from 'node:crypto'
import t, { type Test } from 'tap'
import { present } from '../../../core/base/assert.ts'
import { record } from '../../../core/base/loose-json.ts'
import { seededRandom } from '../../../core/base/random.ts'
import { type Client, type Reply, send } from '../../support/fuzz/routes/client.ts'
import { openFixtures, removeLeftovers } from '../../support/fuzz/routes/fixtures.ts'
import {
  type Builder,
  encodeRequest,
  fixedFaults,
  placesOf,
  randomFault,
  type Sample,
} from '../../support/fuzz/routes/sample.ts'
import {
  ensureCluster,
  keyClient,
  socketClient,
  startSite,
  webClient,
} from '../../support/fuzz/routes/site.ts'
import {
  apiVisits,
  type Caller,
  laneOf,
  type Visit,
  webVisits,
} from '../../support/fuzz/routes/visits.ts'
import { openLab } from '../../support/lab.ts'
import { isBug } from '../../support/logged-bugs.ts'
import { firstSeed } from '../../support/seeds.ts'
import { trafficPids } from '../../support/traffic-process.ts'
import { waitFor } from '../../support/wait.ts'

const selection = new RegExp(process.env['ROUTES'] ?? '')
const faultCount = Number(process.env['FAULTS'] ?? 3)
/** A wrong request may ask for a long wait, so its client disconnects after this time. */
const patienceMs = 3_000
/** V8's messages, which a handler may also have passed on as the reason for an ordinary error. */
const programmingError =
  /internal error|a bug in|(Type|Range|Reference|URI|Assertion)Error|Cannot (read|set|convert|destructure) |is not (a function|iterable)|Invalid (time value|\w+ length)|Maximum call stack|URI malformed|argument .{0,20}must be /
/** The web UI cannot tell the refusal of a preview from an older agent's refusal of a new route. */
const roleRefusal =
  /("problem":|"refusals":\[|"output","text":)"[^"]*the role \w+ may not|too old to predict/

t.comment(
  `to repeat this run: SEED=${firstSeed} make test FILES=test/e2e/api/wrong-requests.test.ts`,
)
// The log is checked after each visit, so that a failure names the route.
const lab = await openLab({ hosts: 1, expectsBugs: true })
t.teardown(() => lab.close())
const agent = await startSite(lab.host(0))
const resolveFixtures = await openFixtures(agent)
const clients: Record<Caller, Client> = {
  socket: socketClient(agent.socket),
  'admin key': await keyClient(agent, 'admin'),
  'deploy key': await keyClient(agent, 'deploy'),
  'read key': await keyClient(agent, 'read'),
  'no session': await webClient(agent, undefined),
  'admin session': await webClient(agent, 'admin'),
  'deploy session': await webClient(agent, 'deploy'),
  'read session': await webClient(agent, 'read'),
}

const isDisruptive = ({ sample, isAllowed }: Visit): boolean =>
  isAllowed && sample.isDisruptive === true

/** The web UI reports some failures in the body of the response. */
function isSuccess({ status, text }: Reply): boolean {
  return (
    status > 0 &&
    status < 300 &&
    !/"type":"exit","code":[1-9]/.test(text) &&
    !roleRefusal.test(text)
  )
}

/** Returns the sample with its objects. A disruptive request may have ended the cluster and its keys. */
async function prepare(visit: Visit): Promise<Sample> {
  if (!isDisruptive(visit)) return resolveFixtures(visit.sample)
  const { sample, caller } = visit
  if (caller !== 'socket' || sample.needs === undefined) await ensureCluster(agent)
  if (caller === 'socket') return resolveFixtures(sample)
  clients[caller] = await keyClient(agent, 'admin')
  return resolveFixtures({ ...sample, needs: [] })
}

function wrongRequests({ route, sample, caller, isAllowed }: Visit): readonly Builder[] {
  const seed = hash('sha256', `${firstSeed} ${route} ${sample.params} ${caller}`, 'buffer')
  const isBrief = !isAllowed || sample.isSlow === true || placesOf(sample).length === 0
  const length = isBrief ? Math.ceil(faultCount / 6) : faultCount
  const fault = randomFault(seededRandom(seed))
  // These requests are the same for all roles, so only the callers with all rights send them.
  const fixed = caller === 'socket' || caller === 'admin session' ? fixedFaults(sample) : []
  return [...fixed, ...Array.from({ length }, () => fault)]
}

/** Returns the reason why the response to the valid sample is wrong, if it is wrong. */
function checkSample({ sample, isAllowed }: Visit, reply: Reply): string | undefined {
  if (isAllowed) {
    const isReached = isSuccess(reply) || sample.refusal?.test(reply.text)
    return isReached ? undefined : 'the sample does not reach its handler'
  }
  const isRefused = [401, 403].includes(reply.status) || roleRefusal.test(reply.text)
  return isRefused ? undefined : 'the sample is not refused because of the role'
}

/** Sends the requests of one visit, and returns their responses. */
async function runVisit(t: Test, visit: Visit): Promise<readonly Reply[]> {
  const { route, caller, isAllowed } = visit
  const replies: Reply[] = []
  let sample: Sample | undefined
  for (const build of [encodeRequest, ...wrongRequests(visit)]) {
    // A caller without the role needs no objects, because it must be refused before any lookup.
    sample ??= isAllowed || caller.endsWith('session') ? await prepare(visit) : visit.sample
    const [request, isValid] = [build(route, sample), build === encodeRequest]
    // The next request would conflict with a slow or disruptive request that is still in progress.
    const isAwaited = isValid || isDisruptive(visit) || sample.isSlow === true
    const options = {
      isStream: sample.isStream ?? false,
      timeoutMs: isAwaited ? 60_000 : patienceMs,
    }
    const reply = await send(clients[caller], request, options)
    const fail = (problem: string | undefined): void => {
      if (problem === undefined) return
      const sent = `${request.path.slice(0, 300)} ${request.body.subarray(0, 3_000)}`
      t.fail(`${route}, ${caller}: ${problem}`, {
        sent,
        received: `${reply.status} ${reply.text.slice(0, 500)}`,
      })
    }
    if (isValid) fail(checkSample(visit, reply))
    // The web UI may report another problem, such as an unknown name, before it checks the role.
    const isServed = isSuccess(reply) && !/"problem":"|"refusals":\["/.test(reply.text)
    // An empty name selects the route of the list, which has its own role and its own visit.
    const isList = route.endsWith('}') && /\/(\?|$)/.test(request.path)
    if (isServed && !isAllowed && !isList) fail('the request has succeeded without the role')
    if (!isSuccess(reply) && programmingError.test(reply.text)) fail('the response reports a bug')
    if (reply.status === 502) fail('the server has sent no valid response')
    if (reply.status === 202) await awaitRestart(reply)
    if (request.method !== 'GET' && reply.status < 300) sample = undefined
    replies.push(reply)
  }
  if (
    isAllowed &&
    laneOf(visit) === 'cluster' &&
    /^POST .*(services|networks|secrets|configs|stacks)\//.test(route)
  )
    await removeLeftovers(agent)
  return replies
}

async function awaitRestart({ text }: Reply): Promise<void> {
  await waitFor({ what: 'restarted agent', timeoutMs: 120_000 }, async () => {
    const { RunID, Connected } = record(await agent.json({ path: '/skep/restart' }))
    return !text.includes(String(RunID)) && Connected === true
  })
}

let logLength = 0
const counts: Record<number, number> = {}

async function runVisits(t: Test, visits: readonly Visit[]): Promise<void> {
  const pid = present(agent.pid, 'a running agent')
  for (const visit of visits.filter(({ route }) => selection.test(route))) {
    try {
      for (const { status } of await runVisit(t, visit)) counts[status] = (counts[status] ?? 0) + 1
    } catch (error) {
      t.fail(`${visit.route}, ${visit.caller}: ${error}`)
    }
    const log = agent.log()
    const bugs = log
      .slice(logLength)
      .split('\n')
      .filter((line) => isBug(line) || line.includes('agent.fatal') || programmingError.test(line))
    logLength = log.length
    if (bugs.length > 0) t.fail(`${visit.route}, ${visit.caller}: a bug is logged`, { bugs })
    if (agent.pid !== pid) break
  }
  t.equal(agent.pid, pid, 'the agent has not exited')
}

/** Also checks that the traffic process and an administrator's open stream survive the visits. */
async function runWatchedVisits(t: Test, visits: readonly Visit[]): Promise<void> {
  const [pids, { connect, headers }] = [trafficPids(agent), clients['admin session']]
  const stream = await connect()
  t.teardown(() => stream.destroy())
  let received = ''
  stream
    .on('error', () => undefined)
    .on('data', (chunk: Buffer) => {
      received += chunk
    })
  stream.write(
    `GET /stream HTTP/1.1\r\nHost: ${headers['host']}\r\nCookie: ${headers['cookie']}\r\n\r\n`,
  )
  const receive = (word: string) =>
    waitFor(
      { what: `${word} in the stream`, timeoutMs: 60_000 },
      () => stream.destroyed || received.includes(word),
    )
  await receive('"type":"overview"')
  await Promise.all(
    Map.groupBy(visits, laneOf)
      .values()
      .map((lane) => runVisits(t, lane)),
  )
  const Name = `marker${visits.length}`
  const body = {
    Name,
    TaskTemplate: { ContainerSpec: { Image: 'shell:1' } },
    Mode: { Replicated: { Replicas: 0 } },
  }
  await agent.json({ method: 'POST', path: '/services/create', body })
  await receive(Name)
  t.ok(received.includes(Name), "the administrator's stream still reports changes")
  t.same(trafficPids(agent), pids, 'the traffic process has not exited')
}

await t.test('a wrong request to the web UI affects only itself', (t) =>
  runWatchedVisits(t, webVisits()),
)

await t.test('a wrong request to the API affects only itself', (t) =>
  runWatchedVisits(
    t,
    apiVisits().filter((visit) => !isDisruptive(visit)),
  ),
)

await t.test('routes that can end the cluster or its sessions handle wrong requests', (t) =>
  runVisits(t, apiVisits().filter(isDisruptive)),
)

t.comment(`responses by status: ${JSON.stringify(counts)}`)
