// Tests the web UI of a fleet in Chromium with the width of a phone: its screens with 100 simulated boxes,
// and the promotion and rollback of a pilot with two real agents. Only VARIANTS=all runs the first part.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { hasAllVariants } from '../../support/variants.ts'
import { findIllegible } from '../support/legibility.ts'
import { checkLegibility, openBrowserSession } from '../support/page.ts'
import { startFakeAgent } from '../support/played-agent.ts'
import { playFleet } from '../support/played-fleet.ts'
import type { Tab } from '../support/tab.ts'

const command = agentCommand()
const desk = await openBrowserSession(command)
t.teardown(desk.close)
const phone = { width: 360, height: 740, theme: 'light' } as const

/** Returns what makes the screen hard to use on the phone. `SHOTS=DIRECTORY` saves a screenshot. */
async function checkPhone(tab: Tab, name: string): Promise<readonly string[]> {
  await tab.setScreen(phone)
  const height = await tab.run(() => globalThis.document.body.scrollHeight)
  const directory = process.env['SHOTS']
  if (directory !== undefined) {
    await tab.setScreen({ ...phone, height })
    writeFileSync(join(directory, `fleet-${name}.png`), await tab.screenshot())
  }
  return [
    ...(await tab.run(findIllegible)),
    ...(height > 5 * phone.height ? [`${name} is ${height} px long`] : []),
  ]
}

if (hasAllVariants())
  t.test(
    '100 boxes fit on a phone, and each number leads to its boxes and their logs',
    async (t) => {
      const fleet = playFleet()
      const followedLogs = new Set<string>()
      const answer = (path: string, query: URLSearchParams) => {
        if (path.endsWith('/logs') && query.has('follow'))
          followedLogs.add(`${query.get('tail')} lines of ${query.get('node') ?? 'each box'}`)
        return fleet.answer?.(path, query)
      }
      const agent = await startFakeAgent(join(desk.directory, 'fleet.sock'), { ...fleet, answer })
      t.teardown(agent.close)
      const { tab, ui } = await desk.open(agent.url)
      t.teardown(() => ui.stop())
      await tab.awaitText(/Nodes and tasks/)
      for (const [path, pattern] of [
        ['stacks', /76 held.*shop_web/],
        ['stack/shop', /Revision 2 \(current\) pilot.*Revision 1 \(held nodes\)/],
        [
          'service/shop_web',
          /shop97 running.*has fallen back.*held during the pilot.*Update policy/,
        ],
        ['volumes', /shop_data: on 100 nodes, 20 unreachable, 1 with a problem/],
        ['volume/shop_data', /the last backup failed shop88.* 8 of 100/],
        ['logs/shop_web', /shop_web shop99 sold in shop99/],
        ['fleet/shop', /Revision shop97 failed/],
        ['', /shop: pilot revision 2 on 3 nodes, 20 offline, 76 held, 1 failed/],
      ] as const) {
        await tab.go(`#/${path}`, pattern)
        t.same(await checkPhone(tab, path.split('/')[0] || 'cluster'), [], path)
        if (path === 'fleet/shop' && process.env['REWRITE'] === '1')
          writeFileSync(
            join(import.meta.dirname, '../../../docs/page-fleet.png'),
            await tab.screenshot(),
          )
      }
      t.equal(await tab.text('.map .name a'), 'shop97', 'only the failed box has a row')
      t.notMatch(
        await tab.text('tbody'),
        /down|updating/,
        'absent and held boxes do not mark a service',
      )
      t.ok(
        [...agent.paths].filter((path) => /shop\d/.test(path)).length <= 1,
        'no screen asks for each box',
      )

      await tab.choose('76 held')
      await tab.awaitText(/Nodes of shop: held.* 8 of 76/)
      await tab.choose('Show more nodes')
      await tab.awaitText(/58 of 76/)
      await tab.run(() => globalThis.document.querySelector('input')?.focus())
      await tab.call('Input.insertText', { text: 'SHOP98' })
      await tab.awaitText(/^shop98 held 1$/, 'tbody tr')
      t.same(await checkLegibility(tab, 'fleet-search'), [])
      await tab.choose('shop98')
      await tab.awaitText(/shop: held, revision 1.*shop_data/)
      t.same(await checkPhone(tab, 'node'), [])
      t.equal(await tab.text('main :is(.bad, .warn, .move)'), '', 'a held box looks healthy')
      await tab.choose('Logs of shop_web')
      await tab.awaitText(/^\S+ shop_web shop98 sold in shop98$/, '.log li')
      t.same([...followedLogs], ['4 lines of each box', '400 lines of shop98'])
      t.same(tab.errors, [])
    },
  )

t.test('a pilot is rolled back or promoted, but only the one that the user has seen', async (t) => {
  const lab = await openLab({ hosts: 2 })
  t.teardown(() => lab.close())
  const start = async (place: number, name: string) => {
    await lab.host(place).run(['busybox', 'hostname', name])
    const agent = await startAgent(lab.host(place), { command, flags: ['--runtime', 'embedded'] })
    await importImage(agent, webImage('1', 'shop/web'))
    return agent
  }
  const [manager, worker] = await Promise.all([start(0, 'shop1'), start(1, 'shop2')])
  await manager.mustCli('swarm', 'init', '--acme', 'off')
  await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
  const deploy = (version: number) => {
    const path = join(manager.host.directory, 'stack.json')
    const web = {
      image: 'shop/web:1',
      restart: 'always',
      entrypoint: ['sh', '-c', `echo version ${version}; exec sleep 1000`],
      stop_signal: 'SIGKILL',
      deploy: { update_config: { monitor: '100ms' } },
    }
    writeFileSync(
      path,
      JSON.stringify({ 'x-skep-each-node': ['node.platform.os==linux'], services: { web } }),
    )
    const only = version === 1 ? [] : ['--only', 'node.hostname==shop1']
    return manager.mustCli(
      'stack',
      'deploy',
      '--resolve-image',
      'never',
      ...only,
      '-c',
      path,
      'shop',
    )
  }
  await deploy(1)
  await deploy(2)
  const { tab } = await desk.open(manager.url)
  await tab.awaitText(/pilot revision 2 on 1 node, 1 held/)
  await tab.go('#/service/shop_web', /part of a pilot/)
  t.equal(await tab.text('.actions button'), '', 'a pilot refuses a restart and a rollback')
  await tab.go('#/stack/shop', /Promote pilot/)
  t.equal(await tab.text('.actions button'), 'Promote pilot\nRoll back pilot')
  await tab.choose('Roll back pilot')
  await tab.awaitText(/returns to revision 1.*Run/, '#panel')
  await tab.choose('Run')
  await tab.awaitText(/^Done/, '[role=status]')
  await tab.awaitText(/^revision 1 on 2 nodes$/, '.fleet')
  t.equal(await tab.text('#panel .keys'), 'Close', 'Undo would give the pilot to all nodes')

  await deploy(3)
  await tab.awaitText(/Revision 3 is a pilot.*Promote pilot/)
  await tab.choose('Promote pilot')
  await tab.awaitText(/Revision 3 is deployed to all nodes, including 1 held node.*Run/, '#panel')
  t.same(await checkPhone(tab, 'promote'), [])
  await deploy(4)
  await tab.awaitText(/is revision 4, and not 3.*Close$/, '#panel')
  t.match((await manager.cli('stack', 'promote', 'shop', '3')).stderr, 'is revision 4, and not 3')
  await tab.awaitText(/pilot revision 4 on 1 node.*Promote pilot/)
  await tab.choose('Promote pilot')
  await tab.awaitText(/Revision 4 is deployed.*Run/, '#panel')
  await tab.choose('Run')
  await tab.awaitText(/^Done/, '[role=status]')
  await tab.awaitText(/^revision 4 on 2 nodes$/, '.fleet')
  t.same(await checkPhone(tab, 'promoted'), [])
  await tab.go('#/logs/shop_web?only=shop2', /version 1.*version 4/)
  t.same((await tab.text('.log')).match(/version \d/g), ['version 1', 'version 4'])
  t.same(tab.errors, [])
})
