// Tests what `service rollback` says about its changes.

import t, { type Test } from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

const specOf = (ContainerSpec: object) => ({ Name: 'web', TaskTemplate: { ContainerSpec } })
const current = { Image: 'app:1@sha256:bb', Env: ['A=1', 'PASSWORD=new'] }

async function rollBack(t: Test, command: string, previous: object) {
  const server = await startApiServer({
    'GET /services/': () => ({
      body: { ID: 'id', Spec: specOf(current), PreviousSpec: specOf(previous) },
    }),
    'POST /services/': () => ({ body: {} }),
  })
  t.teardown(server.close)
  return run(['-H', server.host, ...command.split(' '), '--detach', 'web'])
}

for (const command of ['service rollback', 'service update --rollback']) {
  t.test(`${command} shows a changed digest, and only the names of variables`, async (t) => {
    const previous = { Image: 'app:1@sha256:aa', Env: ['A=1', 'PASSWORD=old'], User: 'www' }
    t.strictSame(await rollBack(t, command, previous), {
      exitCode: 0,
      out: 'web\n',
      err: `The rollback changes these settings of web:
    TaskTemplate.ContainerSpec.Image: "app:1@sha256:bb" -> "app:1@sha256:aa"
    TaskTemplate.ContainerSpec.User: none -> "www"
    TaskTemplate.ContainerSpec.Env: PASSWORD
`,
    })
  })

  t.test(`${command} warns if it changes nothing, even with --quiet`, async (t) => {
    t.match(await rollBack(t, `${command} --quiet`, current), {
      exitCode: 0,
      err: /^WARNING: The rollback changes nothing/,
    })
  })
}
