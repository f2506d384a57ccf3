// Runs the tutorial on lab machines, as a reader would type it. The page is the test's input, in the
// format that support/manual-page.ts describes.

import { readFileSync } from 'node:fs'
import t from 'tap'
import { followPage, openReaderStage } from './support/reader-stage.ts'

t.test('the commands of the tutorial succeed and print what the page shows', async (t) => {
  const page = readFileSync(`${import.meta.dirname}/../../docs/getting-started.md`, 'utf8')
  await followPage(t, await openReaderStage(t, { hosts: 2, farHosts: 0 }), page)
})
