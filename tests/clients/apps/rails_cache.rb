# Rails' cache store, with a large value, counters, bulk operations and deletion by pattern.
begin
  require 'logger'
  require 'redis'
  require 'active_support'
  require 'active_support/cache/redis_cache_store'
rescue LoadError => e
  puts "not installed: #{e.message}"
  exit 77
end

def equal(found, expected)
  raise "expected #{expected.inspect[0, 130]}, found #{found.inspect[0, 130]}" unless found == expected
end

# By default the store treats an error as a miss.
strict = ->(exception:, **) { raise exception }
cache, other = ARGV.map do |url|
  ActiveSupport::Cache::RedisCacheStore.new(url: url, namespace: 'shop', error_handler: strict, read_timeout: 15,
                                            write_timeout: 15)
end

equal [cache.fetch('name', expires_in: 600) { 'first' }, other.fetch('name') { 'second' }], %w[first first]
equal other.write('name', 'third', unless_exist: true), false
equal [cache.increment('hits', 5, expires_in: 600), other.increment('hits'), cache.decrement('hits', 2)], [5, 6, 4]
equal other.read('hits', raw: true), '4'
equal other.redis.ttl('shop:hits').between?(500, 600), true

pages = (1..1500).to_h { |number| ["views/#{number}", "page #{number}"] }
cache.write_multi(pages)
equal other.read_multi(*pages.keys), pages
cache.delete_matched('views/1*')
equal other.read_multi(*pages.keys), pages.reject { |key, _| key.start_with?('views/1') }

cache.write('brief', 'value', expires_in: 0.05)
sleep 0.1
equal other.redis.exists?('shop:brief'), false

# Random, so that compression does not shrink it.
large = Random.new(1).bytes(3_000_000)
cache.write('large', large)
equal other.read('large') == large, true

cache.redis.set('outside', 'kept')
cache.clear
equal other.redis.keys, ['outside']
