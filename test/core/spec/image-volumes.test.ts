// Tests which VOLUME paths of an image are reported as data that is not kept.

import t from 'tap'
import type { Mount } from '../../../core/object/service.ts'
import { findUnkeptVolumes } from '../../../core/spec/image-volumes.ts'

const pg = '/var/lib/postgresql/data'
const named = (target: string): Mount => ({ type: 'volume', source: 'data', target })
const bind = (source: string, target: string): Mount => ({ type: 'bind', source, target })

const cases: readonly (readonly [string, string, readonly Mount[], string | undefined, string?])[] =
  [
    ['a volume above the path', pg, [named('/var/lib/postgresql/')], 'nested'],
    ['a bind mount above the path', `${pg}/`, [bind('/srv/pg', '/var/lib')], 'nested'],
    ['a volume at the path', pg, [named('/var/lib'), named(`${pg}/`)], undefined],
    [
      'an explicit anonymous volume',
      pg,
      [named('/var/lib'), { type: 'volume', target: pg }],
      undefined,
    ],
    [
      'a read-only volume above the path',
      pg,
      [{ ...named('/var/lib'), readOnly: true }],
      undefined,
    ],
    ['a tmpfs in between', pg, [named('/var'), { type: 'tmpfs', target: '/var/lib' }], undefined],
    ['a variant of a database path', pg, [named('/var/lib/postgres/data')], 'misplaced'],
    ['the path of an older PostgreSQL', '/var/lib/postgresql', [named(pg)], 'misplaced'],
    ['a typo', '/var/lib/grafana', [named('/var/lib/grafanna')], 'misplaced'],
    [
      'a database that is told to use the mount',
      pg,
      [named('/data')],
      undefined,
      'PGDATA=/data/pg',
    ],
    ['a database without a mount', pg, [], 'unmounted'],
    [
      'a database with only init scripts',
      pg,
      [bind('/srv/init', '/docker-entrypoint-initdb.d')],
      'unmounted',
    ],
    ['a cache', '/var/cache/nginx', [named('/data')], undefined],
    ['an unused second volume', '/data/configdb', [named('/data/db')], undefined],
    ['a numbered sibling', '/data2', [named('/data1')], undefined],
    [
      'a mount inside a path that holds code',
      '/var/www/html',
      [named('/var/www/html/wp-content')],
      undefined,
    ],
  ]

for (const [name, path, mounts, wanted, setting] of cases) {
  t.test(
    `${name} is ${wanted === undefined ? 'not reported' : `reported as ${wanted}`}`,
    async (t) => {
      const env = setting === undefined ? [] : [setting]
      t.equal(findUnkeptVolumes({ image: 'db', mounts, env }, [path])[0]?.type, wanted)
    },
  )
}
