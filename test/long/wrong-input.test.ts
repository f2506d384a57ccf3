// Runs test/e2e/api/wrong-input.test.ts for about ten minutes.

process.env['SURFACES_SECONDS'] ??= '500'
await import('../e2e/api/wrong-input.test.ts')
