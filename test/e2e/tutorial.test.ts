// Runs the tutorial on lab machines, as a reader would type it, with real nginx and PostgreSQL.
// The page is the test's input, in the
// format that support/manual-page.ts describes.

import { readFileSync } from 'node:fs'
import t from 'tap'
import { applicationsOf } from '../support/images/applications.ts'
import { followPage, openReaderStage } from './support/reader-stage.ts'

t.test('the commands of the tutorial succeed and print what the page shows', async (t) => {
  const page = readFileSync(`${import.meta.dirname}/../../docs/getting-started.md`, 'utf8')
  const { archive } = await applicationsOf(page.replace(/^\+/gm, ' '))
  const stage = await openReaderStage(t, { hosts: 2, farHosts: 0, withoutEngine: ['n1'] })
  t.comment(await followPage(t, stage, page, [archive]))
})
