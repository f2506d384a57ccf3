// Checks on both runtimes that the data of an anonymous volume below a named volume is moved into
// the named volume, and stays there. Docker needs version 26 for this.

import t, { type Test } from 'tap'
import { engineRoot } from '../../../scripts/lab/engines.ts'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const data = '/var/lib/pg/data'

async function check(t: Test, hasDocker: boolean): Promise<void> {
  const lab = await openLab({ hosts: 1, root: hasDocker ? await engineRoot('trixie') : undefined })
  t.teardown(() => lab.close())
  const engine = hasDocker ? await startEngine(lab.host(0)) : undefined
  const agent = await startAgent(lab.host(0), engine === undefined ? {} : { engine })
  await importImage(engine ?? agent, { ...shellImage('database'), volumes: [data] })
  await agent.mustCli('swarm', 'init')
  const describe = async (): Promise<string> => {
    const tasks = await agent.mustCli('service', 'ps', '--no-trunc', 'db')
    const { stdout, stderr } = await agent.cli('exec', 'db.1', 'cat', `${data}/table`)
    return [tasks, stdout, stderr, agent.log()].join('\n')
  }
  const awaitRows = (count: number): Promise<unknown> =>
    waitFor({ what: `${count} rows`, timeoutMs: 60_000, describe }, async () => {
      const { stdout } = await agent.cli('exec', 'db.1', 'cat', `${data}/table`)
      return stdout === 'row\n'.repeat(count)
    })
  const flags = ['-d', '--no-resolve-image']
  // The explicit anonymous volume stands in for the one that an older agent creates.
  const mounts = ['--mount', 'src=pgdata,dst=/var/lib/pg', '--mount', `type=volume,dst=${data}`]
  const command = ['sh', '-c', `trap 'exit 0' TERM; echo row >>${data}/table; sleep 1000 & wait`]
  await agent.mustCli(
    'service',
    'create',
    ...flags,
    '--name',
    'db',
    ...mounts,
    'database:1',
    ...command,
  )
  await awaitRows(1)
  await agent.mustCli('service', 'update', ...flags, '--mount-rm', data, 'db')
  await t.resolves(awaitRows(2), 'the data is moved')
  await agent.mustCli('service', 'update', ...flags, '--force', 'db')
  await t.resolves(awaitRows(3), 'the data is kept')
  const change = (...words: readonly string[]) =>
    agent.cli('service', 'update', ...flags, ...words, 'db')
  await change('--mount-rm', '/var/lib/pg')
  await awaitRows(1)
  const { stderr } = await change('--mount-add', `src=new-{{.Task.Slot}},dst=${data}`)
  t.match(stderr, 'moves into the new volume new-1')
  await t.resolves(awaitRows(2), 'a new volume at the same path receives the data')
}

await t.test('the built-in runtime keeps an image VOLUME in the named volume', (t) =>
  check(t, false),
)
await t.test('Docker keeps an image VOLUME in the named volume', (t) => check(t, true))
