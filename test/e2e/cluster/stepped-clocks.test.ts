// Steps the dates of running agents. The agents run from source, so that the test can replace
// Date.now without changing this machine's clock.

import { renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { dayMs, minuteMs } from '../../../core/base/time.ts'
import { type Agent, sourceCommand, startAgent } from '../../support/agent.ts'
import { openLab } from '../../support/lab.ts'
import { releasedCommand, releasedSkipReason, selectReleases } from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 120_000
const decadeMs = 3_650 * dayMs
const lab = await openLab({ hosts: 4 })
t.teardown(() => lab.close())

const pathOf = (place: number): string => join(lab.directory, `date-${place}`)

/** Sets how far the date of a host's agent is ahead. */
function setDate(place: number, aheadMs: number): void {
  writeFileSync(`${pathOf(place)}.new`, String(aheadMs))
  renameSync(`${pathOf(place)}.new`, pathOf(place))
}

function start(place: number, aheadMs: number, command = sourceCommand): Promise<Agent> {
  setDate(place, aheadMs)
  const source = `
    import { readFileSync } from 'node:fs'
    const [real, read] = [Date.now, () => Number(readFileSync(${JSON.stringify(pathOf(place))}))]
    let aheadMs = read()
    setInterval(() => { aheadMs = read() }, 50).unref()
    Date.now = () => real() + aheadMs`
  const option = `--import=data:text/javascript,${encodeURIComponent(source)}`
  return startAgent(lab.host(place), {
    flags: ['--runtime', 'embedded'],
    command: command.toSpliced(command.indexOf(process.execPath) + 1, 0, option),
  })
}

/** Polls a path of the API until its response satisfies `isSo`. */
async function awaitJson<T>(agent: Agent, path: string, isSo: (json: T) => boolean): Promise<T> {
  let text = ''
  return waitFor({ what: path, timeoutMs, describe: () => text }, async () => {
    const answer = await agent.request({ path })
    text = answer.body
    return answer.status === 200 && isSo(JSON.parse(text)) && JSON.parse(text)
  })
}

function awaitStatus(agent: Agent, isSo: (text: string) => boolean): Promise<string> {
  let text = ''
  return waitFor({ what: 'the status', timeoutMs, describe: () => text }, async () => {
    text = (await agent.cli('status')).stdout
    return isSo(text) && text
  })
}

function isNear(date: string): boolean {
  return Math.abs(Date.parse(date) - Date.now()) < 10 * minuteMs
}

interface Job {
  readonly CreatedAt: string
  readonly UpdatedAt: string
  readonly JobStatus: { readonly LastExecution: string; readonly NextExecution: string }
}

/** The job is next due in about twelve hours. No node satisfies its constraint. */
const dueMs = Math.floor(Date.now() / minuteMs) * minuteMs + dayMs / 2
const due = new Date(dueMs)
const createJob = [
  ...['service', 'create', '--detach', '--no-resolve-image', '--name', 'job', '--mode'],
  ...['global-job', '--constraint', 'node.hostname==none', '--label'],
  ...[`skep.schedule=${due.getUTCMinutes()} ${due.getUTCHours()} * * *`, 'none'],
]

function awaitPlan(agent: Agent, nextMs: number): Promise<Job> {
  const isPlanned = ({ JobStatus }: Job) => Date.parse(JobStatus.NextExecution) === nextMs
  return awaitJson(agent, '/services/job', isPlanned)
}

for (const release of selectReleases('521d9f5')) {
  t.test(
    'a cluster that the released agent has moved decades ahead recovers after the upgrade',
    { skip: await releasedSkipReason(release) },
    async (t) => {
      const released = await releasedCommand(join(lab.directory, 'released'), release)
      const in1970Ms = minuteMs - Date.now()
      let agent = await start(3, 0, released)
      await agent.mustCli('init')
      await agent.stop()
      agent = await start(3, in1970Ms, released)
      await awaitJson(agent, '/nodes', () => true)
      setDate(3, 0)
      await waitFor({ what: 'the step', timeoutMs }, async () => {
        await agent.mustCli('node', 'update', '--label-add', `at=${Date.now()}`, 'n4')
        const [node] = await awaitJson<readonly { UpdatedAt: string }[]>(
          agent,
          '/nodes',
          () => true,
        )
        return Date.parse(node.UpdatedAt) > Date.now() + decadeMs
      })
      await agent.mustCli(...createJob)
      const broken = await awaitJson<Job>(agent, '/services/job', () => true)
      t.ok(Date.parse(broken.CreatedAt) > Date.now() + 5 * decadeMs, broken.CreatedAt)
      await agent.stop()

      agent = await start(3, 0)
      const { CreatedAt, JobStatus } = await awaitPlan(agent, dueMs)
      t.ok(isNear(CreatedAt), CreatedAt)
      t.equal(JobStatus.LastExecution, broken.JobStatus.LastExecution, 'the job has not run')
      await agent.stop()

      agent = await start(3, 0, released)
      const again = await awaitJson<Job>(agent, '/services/job', () => true)
      t.equal(again.JobStatus.LastExecution, JobStatus.LastExecution, 'nor after a downgrade')
      await agent.stop()

      agent = await start(3, in1970Ms)
      await awaitStatus(agent, (text) => text.includes('n4 has a wrong clock: its date is 1970'))
      await agent.mustCli('service', 'update', '--detach', '--label-add', 'in=1970', 'job')
      setDate(3, 0)
      await awaitStatus(agent, (text) => text.includes('no problems'))
      const events = ['events', '--since', '5m', '--until', '0s', '--filter', 'type=service']
      await waitFor({ what: 'the event of the update', timeoutMs }, async () =>
        (await agent.mustCli(...events)).includes('service update'),
      )
      const job = await awaitPlan(agent, dueMs)
      t.ok(isNear(job.UpdatedAt), job.UpdatedAt)
      t.equal(job.JobStatus.LastExecution, JobStatus.LastExecution, 'nor after a boot in 1970')
      await agent.stop()
    },
  )
}

t.test('managers outvote a wrong clock, and follow a step of all clocks', async (t) => {
  const agents = await Promise.all([0, 1, 2].map((place) => start(place, 0)))
  const [first, second] = agents
  await first.mustCli('init', '--acme', 'off')
  const token = await first.mustCli('token', 'manager', '-q')
  for (const agent of agents.slice(1)) await agent.mustCli('join', token)
  await awaitStatus(second, (text) => text.includes('no problems'))

  setDate(0, decadeMs)
  const blamed = 'n1 has a wrong clock: it is 10 years ahead of the clocks of most other nodes'
  t.notMatch(await awaitStatus(second, (text) => text.includes(blamed)), /n[23] has a wrong/)
  await second.mustCli(...createJob)
  t.ok(isNear((await awaitPlan(first, dueMs)).CreatedAt), "the leader's own date is not used")
  setDate(0, 0)
  await awaitStatus(second, (text) => text.includes('no problems'))

  const setAll = (aheadMs: number): void => {
    for (const place of [0, 1, 2]) setDate(place, aheadMs)
  }
  setAll(dayMs)
  const skipped = await awaitPlan(second, dueMs + dayMs)
  t.match(skipped.JobStatus.LastExecution, /^0001-/, 'a step over the scheduled time starts no run')
  setAll(0)
  t.ok(isNear((await awaitPlan(second, dueMs)).CreatedAt))
})
