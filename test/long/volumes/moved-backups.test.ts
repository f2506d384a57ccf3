// Tests that a manual backup follows its volume to another node, and counts only while it can be read.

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
  const inTarget = (script: string) => site.lab.host(n1).run(['sh', '-ec', script, target])
  const download = () => site.cli(n1, 'volume', 'restore', '--output', `${file}.tar`, 'app')
  await inTarget('cd "$0"; cp -a app/data good; for f in app/data/*/*; do printf 0123 1<>$f; done')
  t.match(await download(), { code: 1, stderr: /damaged/ })
  await awaitProtection('n3', 'none')
  await inTarget('cd "$0"; cp -a good/. app/data')
  t.match(await download(), { code: 0, stderr: /^Downloaded backup [^\n]*\n$/ })
  await awaitProtection('n3', 'manual backup')
})
