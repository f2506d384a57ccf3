// Tests backup directories on this machine and on another node.

import { existsSync, readdirSync, utimesSync, writeFileSync } from 'node:fs'
import { PassThrough } from 'node:stream'
import t from 'tap'
import { openStore } from '../../../../agent/volume/stores/open-store.ts'
import { checkStore, targetAt } from '../../../support/backups/store-contract.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

const bytes = Buffer.from('x')

t.test('a directory stores a repository', async (t) => {
  const target = targetAt(scratchDirectory(t))
  await checkStore(t, (name) => openStore(target, name))
})

t.test("the target's own directory is never created", async (t) => {
  const path = `${scratchDirectory(t)}/unmounted`
  const store = openStore(targetAt(path), 'db')
  await t.rejects(store.write('config', bytes), { code: 'failed-precondition', message: /mount/ })
  await t.rejects(store.list('keys'), { code: 'failed-precondition' })
  t.notOk(existsSync(path))
})

t.test('the files of interrupted writes are hidden, and are removed after a day', async (t) => {
  const root = scratchDirectory(t)
  const store = openStore(targetAt(root), 'db')
  await store.write('index/a', bytes)
  const [recent, old] = ['b-tmp-0123456789abcdef', 'c-tmp-0123456789abcdef']
  for (const name of [recent, old]) writeFileSync(`${root}/db/index/${name}`, bytes)
  utimesSync(`${root}/db/index/${old}`, 1, 1)
  t.same(
    (await store.list('index')).map(({ name }) => name),
    ['index/a'],
  )
  t.same(readdirSync(`${root}/db/index`), ['a', recent])
})

t.test('a broken stream fails the pending request and all later requests', async (t) => {
  const stream = new PassThrough({ transform: (_chunk, _encoding, done) => done() })
  const store = openStore(targetAt('/b'), 'db', { stream })
  const reading = store.read('config')
  stream.destroy()
  await t.rejects(reading, { code: 'unavailable' })
  await t.rejects(store.list('keys'), { code: 'unavailable' })
})
