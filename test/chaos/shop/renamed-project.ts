// Renames the directory of a running project, which changes both its stack's name and the path of its
// data. The shop comes from git and has no such directory, so a second project runs on the manager.

import { applicationsOf, loadApplications } from '../../support/images/applications.ts'
import type { RoundContext } from './context.ts'
import { DatabaseWatch } from './database-watch.ts'
import { databaseImage, password } from './project.ts'

const composeText = `services:
  db:
    image: ${databaseImage}
    restart: always
    environment: { POSTGRES_PASSWORD: ${password} }
    volumes: ["./pg:/var/lib/postgresql/data"]
    healthcheck: { test: "pg_isready -h 127.0.0.1", interval: 2s, start_period: 2m }
`

export async function renameProject({ shop }: RoundContext): Promise<void> {
  const { manager } = shop
  const root = `/var/lib/projects-${shop.report.rounds}`
  const deploy = (name: string): readonly string[] => [
    'stack',
    'deploy',
    '--wait',
    '--timeout=60s',
    '-c',
    `${root}/${name}/compose.yaml`,
  ]
  const query = (name: string, sql: string): Promise<string> =>
    shop.run('exec', `${name}_db.1`, 'psql', '-qAt', '-U', 'postgres', '-c', sql)
  await loadApplications(
    { request: (ask) => manager.request({ ...ask, timeoutMs: 120_000 }) },
    await applicationsOf(composeText),
  )
  await manager.shell('mkdir -p "$1"; echo "$2" >"$1/compose.yaml"', `${root}/books`, composeText)
  const databases = new DatabaseWatch([manager])
  try {
    await shop.run(...deploy('books'))
    await query('books', 'CREATE TABLE entries AS SELECT 1 AS id')
    await manager.shell('mv "$1/books" "$1/ledger"', root)
    const { code, stdout, stderr } = await manager.cli(deploy('ledger'), '', 120_000)
    databases.requireOneWriter()
    if (code === 0 || !(stdout + stderr).includes('books'))
      throw new Error(
        `The deployment of ledger did not name books as its obstacle: ${stdout}${stderr}`,
      )
    await query('books', 'INSERT INTO entries VALUES (2)')
    await shop.run('stack', 'rm', 'books')
    await shop.run(...deploy('ledger'))
    const rows = await query('ledger', 'SELECT id FROM entries ORDER BY id')
    if (rows !== '1\n2')
      throw new Error(`The renamed project has the rows "${rows}" instead of 1 and 2.`)
    databases.requireOneWriter()
  } finally {
    databases.close()
  }
  await shop.run('stack', 'rm', '--detach=false', 'ledger')
}
