// Tests the output of `agent upgrade` for a large cluster, and its two parts under an older leader.

import { writeFileSync } from 'node:fs'
import t from 'tap'
import { Fleet, fileOf, workerNames } from '../../../core/upgrade/fleet.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { smallExecutable } from '../../upgrade/files/small-executable.ts'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

t.test('the output for 100 nodes is brief, and includes every failure of a batch', async (t) => {
  const fleet = new Fleet(['m1', ...workerNames(99)])
  fleet.start([fileOf('2.0.0')], { monitorMs: 6_000 })
  const answer = () => ({ body: fleet.progress })
  const server = await startApiServer({ 'POST /skep/upgrade': answer, 'GET /skep/upgrade': answer })
  t.teardown(server.close)
  const onSleep = async (): Promise<void> => {
    fleet.run(500)
    const victim = fleet.agents.find(({ name, trial }) => name >= 'w52' && trial !== undefined)
    if (victim !== undefined) fleet.crash(victim.name)
  }
  const { exitCode, out, err } = await run(['-H', server.host, 'upgrade', '--resume'], { onSleep })
  t.comment(out + err)
  t.equal(exitCode, 1)
  t.ok(out.split('\n').length < 15)
  t.match(out, /done, \d+ waiting, \d+ failed\nw52, w53, w54 and \d+ others: Rolled back: .*\n$/)
  t.match(err, /failed on w52, w53, w54 and \d+ others.*--skip NODE for each failed node/)
})

t.test("the command prints the manager's warnings, even with --quiet", async (t) => {
  const server = await startApiServer({
    'POST /skep/upgrade': () => ({ body: { Nodes: [], Warnings: ['Version 0.3.0 is old.'] } }),
  })
  t.teardown(server.close)
  const result = await run(['-H', server.host, 'upgrade', '--rollback', '-d', '-q'])
  t.match(result, { exitCode: 0, err: /Version 0.3.0 is old/ })
})

t.test('the command warns about a downgrade if the manager sends no warnings', async (t) => {
  const Nodes = [{ From: '0.4.0', To: '0.3.0' }]
  const server = await startApiServer({ 'POST /skep/upgrade': () => ({ body: { Nodes } }) })
  t.teardown(server.close)
  const errorsOf = async (flag: string) =>
    (await run(['-H', server.host, 'upgrade', flag, '-d', '-q'])).err
  t.match(await errorsOf('--rollback'), /Versions before 0.4.0.*as damaged/s)
  t.equal(await errorsOf('--cancel'), '')
})

const first = ['w00', 'w03', 'm1']
for (const { name, Version = '0.3.0', State = 'completed', flags = [], starts, exitCode = 0 } of [
  { name: 'an older leader is replaced first', starts: [first, []] },
  { name: 'a current leader gets all nodes in one request', Version: '0.4.0', starts: [[]] },
  {
    name: 'a failure of a first node stops the command',
    State: 'paused',
    starts: [first],
    exitCode: 1,
  },
  {
    name: 'all nodes are upgraded after Ctrl-C',
    State: 'running',
    starts: [first, []],
    exitCode: 130,
  },
  { name: 'a detached command starts with all nodes', flags: ['--detach'], starts: [[]] },
]) {
  t.test(name, async (t) => {
    const path = `${scratchDirectory(t)}/agent`
    writeFileSync(path, smallExecutable())
    const nodes = ['m1', ...workerNames(6)].map((ID) => ({
      ID,
      Spec: { Role: ID === 'm1' ? 'manager' : 'worker' },
      Status: { State: 'ready' },
      Description: { Hostname: ID, Platform: { Architecture: ID < 'w03' ? 'x86_64' : 'aarch64' } },
      Agent: { Version },
      ...(ID === 'm1' && { ManagerStatus: { Leader: true } }),
    }))
    const server = await startApiServer({
      'GET /nodes': () => ({ body: nodes }),
      'POST /skep/upgrade/files': () => ({ body: { Missing: [], Warnings: [] } }),
      'POST /skep/upgrade': () => ({ body: { State, Serial: 1, Message: '', Nodes: [] } }),
    })
    t.teardown(server.close)
    t.has(await run(['-H', server.host, 'upgrade', ...flags, path], { interruptAtSleep: 1 }), {
      exitCode,
    })
    const sent = server.requests.filter((request) => request.path.endsWith('/start'))
    t.same(
      sent.map(({ body }) => body.Nodes),
      starts,
    )
  })
}
