// Copies one directory with a million entries, in a process whose heap cannot hold their names.
//
//   FILE_COUNT=100000 node test/long/volumes/large-copy.test.ts     is shorter

import { execFileSync } from 'node:child_process'
import fs from 'node:fs'
import t from 'tap'
import { installMissing } from '../../../scripts/lab/packages.ts'
import { run } from '../../../scripts/process.ts'
import { makePair } from '../../agent/volume/sync/pair.ts'
import { scratchDirectory } from '../../support/scratch.ts'

const fileCount = Number(process.env['FILE_COUNT'] ?? 1_000_000)
const timeoutMs = 50 * 60_000

t.test(
  'a huge directory is copied exactly, while its files are renamed, linked and deleted',
  async (t) => {
    await installMissing(console.log, [{ program: 'rsync', debianPackage: 'rsync' }])
    const pair = makePair(scratchDirectory(t))
    for (let at = 0; at < fileCount; at++)
      fs.writeFileSync(`${pair.from}/file-${at}`, at % 10 === 0 ? `${at}` : '')
    const program = `
    import fs from 'node:fs'
    import { runThreads } from '${import.meta.dirname}/../../agent/volume/sync/pair.ts'
    const pair = JSON.parse(process.argv[1])
    process.chdir(pair.from)
    let at = 0
    const writer = setInterval(() => {
      if ((at += 30) + 20 >= ${fileCount}) return
      fs.renameSync('file-' + at, (at % 60 ? 'a-' : 'z-') + at)
      fs.linkSync('file-' + (at + 10), 'b-' + at)
      fs.rmSync('file-' + (at + 20))
    }, 20)
    await runThreads(pair, { paused: (work) => (clearInterval(writer), work(new AbortController().signal)) })`
    const words = ['--max-old-space-size=32', '-e', program, JSON.stringify(pair)]
    const { code, stderr } = await run(process.execPath, words, { timeoutMs })
    t.equal(code, 0, 'the round succeeds', { stderr })
    t.equal(fs.statSync(`${pair.to}/b-30`).nlink, 2)
    const flags = ['-aHci', '--delete', '--dry-run', '--modify-window=-1']
    t.equal(
      execFileSync('rsync', [...flags, `${pair.from}/`, `${pair.to}/`], { encoding: 'utf8' }),
      '',
    )
  },
)
