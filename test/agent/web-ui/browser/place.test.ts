// Tests the URL fragments that select a screen.

import t from 'tap'
import { formatPlace, parsePlace } from '../../../../agent/web-ui/browser/place.ts'

t.test('any name survives a round trip through the URL', async (t) => {
  for (const name of ['web', 'a/b#c', '100%', '<ä>'])
    t.same(parsePlace(formatPlace({ type: 'node', name })), { type: 'node', name })
})

t.test('the path of a pinned directory need not be encoded', async (t) => {
  t.same(parsePlace('#/volume//srv/db'), { type: 'volume', name: '/srv/db' })
})

t.test('a mistyped URL still selects a screen', async (t) => {
  t.same(parsePlace('#/service/%zz'), { type: 'service', name: '%zz' })
  for (const hash of ['', '#', '#/nothing', '#8Kq3vTz0rWb1'])
    t.same(parsePlace(hash), { type: 'cluster' })
})
