// Tests the interpretation of Accept-Encoding.

import t from 'tap'
import { acceptsGzip } from '../../../core/base/accept-encoding.ts'

t.test(
  'gzip is accepted only if its weight is positive and not below that of identity',
  async (t) => {
    const accepted = [
      'gzip',
      'br, GZip',
      'x-gzip',
      '*',
      'gzip ; Q=0.001',
      '*;q=0, gzip',
      'gzip, identity',
    ]
    const refused = [
      ...[undefined, '', 'br', 'identity', 'notgzip', 'gzip-x', 'gzip;q=0', 'gzip; q = 0.000'],
      ...['*, gzip;q=0', '*;q=0', 'gzip;q=x', 'gzip;q=0.5, identity'],
    ]
    for (const header of accepted) t.ok(acceptsGzip(header), header)
    for (const header of refused) t.notOk(acceptsGzip(header), `${header}`)
  },
)
