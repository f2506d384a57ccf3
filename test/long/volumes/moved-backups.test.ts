// Tests that a backup follows its volume to another node, and counts only while it can be read.

import { mkdirSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { n1, n2, n3, openCounterSite } from '../../e2e/volumes/counter-site.ts'

const site = await openCounterSite(t)
const volume = (...args: readonly string[]): Promise<string> => site.must(n1, 'volume', ...args)
const awaitProtection = (node: string, expected: string): Promise<boolean> =>
  site.until(
    `the protection "${expected}" on ${node}`,
    async () => (await volume('ls', '--node', node, '--format', '{{.Protection}}')) === expected,
  )
const [target, file] = [`${site.lab.directory}/target`, `${site.lab.directory}/backup.env`]
const inTarget = (script: string) => site.lab.host(n1).run(['sh', '-ec', script, target])
const download = () => site.cli(n1, 'volume', 'restore', '--output', `${file}.tar`, 'app')

t.test('a manual backup still counts after a move', async (t) => {
  mkdirSync(target)
  writeFileSync(file, `RESTIC_REPOSITORY=${target}\nRESTIC_PASSWORD=pw\nSKEP_NODE=n1\n`)
  await site.must(n1, 'secret', 'create', 'backup', file)
  await site.startCounter('app', n2)
  await volume('backup', 'app')
  await awaitProtection('n2', 'manual backup')
  await volume('mv', 'app', 'n3')
  await site.awaitCounting(n3, 'app')
  t.ok(await awaitProtection('n3', 'manual backup'))
})

t.test('a backup does not count while a restore cannot read it', async (t) => {
  await inTarget('cd "$0"; cp -a app/data good; for f in app/data/*/*; do printf 0123 1<>$f; done')
  t.match(await download(), { code: 1, stderr: /damaged/ })
  await awaitProtection('n3', 'none')
  await inTarget('cd "$0"; cp -a good/. app/data')
  t.match(await download(), { code: 0, stderr: /^Downloaded backup [^\n]*\n$/ })
  await awaitProtection('n3', 'manual backup')
})

t.test('a scheduled backup that cannot be read does not count on the next node', async (t) => {
  const labels = ['skep.backup.schedule=@yearly', 'skep.volume.copies=2']
  await site.must(n1, 'service', 'update', '-d', ...labels.map((l) => `--label-add=${l}`), 'app')
  await awaitProtection('n3', 'copy, backup')
  await volume('backup', 'app')
  await inTarget(
    'cd "$0"; cp -a app/data/. good; for f in app/data/*/*; do printf 0123 1<>$f; done',
  )
  t.match(await download(), { code: 1, stderr: /damaged/ })
  await volume('mv', 'app', 'n2')
  await site.awaitCounting(n2, 'app')
  t.ok(await awaitProtection('n2', 'copy'))
  await inTarget('cd "$0"; cp -a good/. app/data')
  t.has(await download(), { code: 0 })
  t.ok(await awaitProtection('n2', 'copy, backup'))
  t.notMatch((await site.cli(n1, 'status')).stdout, 'damaged')
})
