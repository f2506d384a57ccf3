// Tests the removal of a tree that a container has filled.

import fs from 'node:fs'
import { setImmediate } from 'node:timers/promises'
import t from 'tap'
import { removeAll } from '../../../agent/base/large-directories.ts'
import { scratchDirectory } from '../../support/scratch.ts'

t.test(
  'a removal takes any name, follows no link, and does not flood the thread pool',
  async (t) => {
    const root = scratchDirectory(t)
    const below = (path: string): Buffer => Buffer.from(`${root}/tree/\xff${path}`, 'latin1')
    fs.mkdirSync(below(''), { recursive: true })
    for (let at = 0; at < 1_000; at++) fs.writeFileSync(below(`/\xfe${at}`), '')
    fs.writeFileSync(`${root}/kept`, '')
    for (const path of [below('/link'), `${root}/link`]) fs.symlinkSync(root, path)
    const removals = Promise.all(
      ['tree', 'link', 'absent'].map((name) => removeAll(`${root}/${name}`)),
    )
    let requestsMax = 0
    while ((await Promise.race([removals, setImmediate()])) === undefined) {
      const requests = process.getActiveResourcesInfo().filter((name) => name.startsWith('FSReq'))
      requestsMax = Math.max(requestsMax, requests.length)
    }
    t.same(fs.readdirSync(root), ['kept'])
    t.ok(requestsMax > 0 && requestsMax < 50, `at most ${requestsMax} requests waited`)
  },
)
