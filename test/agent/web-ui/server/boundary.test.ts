// Injects bugs into a real `agent ui` process, and checks that each bug fails only its own request.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { limits } from '../../../../core/base/limits.ts'
import { sourceCommand } from '../../../support/agent.ts'
import type { Place } from '../../../support/programs/faulty-agent.program.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { openPage, startUi } from '../../../support/ui.ts'
import { waitFor } from '../../../support/wait.ts'
import { serviceBody, startCluster } from '../../api/api.ts'

const bug = '() => { throw new TypeError("injected into " + name) }'
/** After each of these bugs, the handler waits forever. */
const bugs = {
  handler: `(${bug})()`,
  timer: `setTimeout(${bug})`,
  promise: `Promise.resolve().then(${bug})`,
  event: `process.getBuiltinModule('node:fs').createReadStream('/dev/null').resume().on('end', ${bug})`,
}
const lateBugs = {
  stream: `await send({ type: 'beat' }), signal.addEventListener('abort', () => console.log('released')), setTimeout(${bug})`,
  abort: `signal.addEventListener('abort', ${bug}), await Promise.reject(new CodedError('conflict', ''))`,
}
const all = Object.entries({ ...bugs, ...lateBugs })
const place: Place = {
  name: 'log',
  path: 'agent/web-ui/server/log-excerpts.ts',
  before: 'export async function sendLog(',
  when: all
    .map(([name, code]) => `name === '${name}' && (${code}, await new Promise(() => {}))`)
    .join(' || '),
}

t.test('a bug fails only its own request, and is shown in the terminal', async (t) => {
  const faults = scratchDirectory(t)
  writeFileSync(join(faults, 'places.json'), JSON.stringify([place]))
  const [node = '', ...script] = sourceCommand
  const program = join(import.meta.dirname, '../../../support/programs/faulty-agent.program.ts')
  const api = await startCluster()
  t.teardown(() => api.close())
  const command = [node, '--import', program, ...script]
  const ui = await startUi(`unix://${api.socket}`, { command, env: { FAULTS: faults } })
  t.teardown(() => ui.stop())
  const other = await (await openPage(ui.link)).look()
  const page = await openPage(await ui.pressEnter())
  const ask = (name: string) => page.ask({ path: `/log?service=${name}` })

  for (const name of Object.keys(bugs)) {
    const answer = await ask(name)
    t.match(answer, { status: 500, text: /bug in Skep: the terminal of agent ui shows/ }, name)
    t.notMatch(answer.text, /injected/)
  }
  await t.rejects(ask('stream'), 'a response that has begun is cut off')
  t.equal((await ask('abort')).status, 409)
  for (let count = 0; count < limits.uiCommandsMax; count++) await ask('timer')
  t.equal((await ask('web')).status, 200, 'failed requests do not count toward the limit')
  for (const what of ['released', ...all.map(([name]) => `TypeError: injected into ${name}`)])
    await waitFor({ what, timeoutMs: 60_000, describe: ui.output }, () =>
      ui.output().includes(what),
    )
  await api.ask('POST', '/services/create', serviceBody('later', 1))
  await other.next('the new service', (line) => JSON.stringify(line).includes('"later"'))
  t.equal(await ui.stop(), 0)
})
