# An application with Sidekiq, for test_recipes.py. `ruby sidekiq_shop.rb` enqueues, and `sidekiq -r ./sidekiq_shop.rb` works.

require "active_record"
require "sidekiq"
require_relative "sidekiq_outbox"

ActiveRecord::Base.establish_connection(adapter: "postgresql")
# By default, Sidekiq first looks for scheduled jobs after ten seconds.
Sidekiq.configure_server { |config| (config.respond_to?(:options) ? config.options : config)[:poll_interval_average] = 0.1 }

class Order < ActiveRecord::Base; end

class Welcome
  include Sidekiq::Job

  def perform(customer) = Sidekiq.redis { |redis| redis.rpush("ran", customer) }
end

def order(customer)
  # manual: begin
  Order.transaction do
    Order.create!(customer:)
    Sidekiq::Client.via(Outbox) { Welcome.perform_async(customer) }
  end
  # manual: end
end

def order_in_every_way(prefix)
  order("#{prefix} #{ENV.fetch("AWKWARD_TEXT")}")
  Sidekiq::Client.via(Outbox) do
    Welcome.perform_in(0.5, "#{prefix} delayed")
    Welcome.set(queue: "other").perform_async("#{prefix} other queue")
    Sidekiq::Client.push_bulk("class" => Welcome, "args" => [["#{prefix} first of two"], ["#{prefix} second of two"]])
  end
end

unless Sidekiq.server?
  Order.transaction do
    order_in_every_way("rolled back")
    Order.transaction(requires_new: true) { order("released and rolled back") }
    raise ActiveRecord::Rollback
  end
  Order.transaction do
    order("before the savepoint")
    Order.transaction(requires_new: true) do
      order_in_every_way("rolled back to the savepoint")
      raise ActiveRecord::Rollback
    end
    order_in_every_way("committed")
  end
  order("last")
end
