# The recipe of docs/outbox.md for Sidekiq with Active Record. Its types are in sidekiq_outbox.rbs.

# manual: begin
module Outbox
  def self.with = yield(self)
  def self.pipelined = yield(self)
  def self.sadd(key, names) = command("SADD", key, names)
  def self.lpush(key, jobs) = command("LPUSH", key, jobs)
  def self.zadd(key, jobs) = command("ZADD", key, jobs)

  def self.command(name, key, rest)
    words = [name, key, rest].flatten
    sql = ActiveRecord::Base.sanitize_sql(["SELECT tercet_outbox.send_to(0, ?)", words])
    ActiveRecord::Base.connection_pool.with_connection { |db| db.execute(sql) }
  end
end
# manual: end
